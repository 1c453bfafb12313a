ALTER TABLE "queue_controls" ADD COLUMN "paused_job" text;--> statement-breakpoint
ALTER TABLE "queue_controls" ADD COLUMN "job_paused_at" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "finish_by" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_workers" ADD COLUMN "table_format" integer;--> statement-breakpoint
CREATE INDEX "queue_controls_paused_job_idx" ON "queue_controls" USING btree ("paused_job") WHERE paused_job is not null;--> statement-breakpoint
CREATE INDEX "queue_jobs_finish_by_idx" ON "queue_jobs" USING btree ("finish_by") WHERE finish_by is not null and finished_at is null;--> statement-breakpoint
CREATE INDEX "queue_messages_sent_idx" ON "queue_messages" USING btree ("name","key","sent_at");