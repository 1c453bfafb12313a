DROP INDEX "queue_jobs_line_idx";--> statement-breakpoint
ALTER TABLE "queue_limits" ADD COLUMN "retention" jsonb;--> statement-breakpoint
ALTER TABLE "queue_schedules" ADD COLUMN "last_manual_run_at" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_user_schedules" ADD COLUMN "extended_due_at" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_user_schedules" ADD COLUMN "last_manual_run_at" timestamp with time zone;--> statement-breakpoint
CREATE INDEX "queue_jobs_retention_idx" ON "queue_jobs" USING btree ((outcome || ' ' || name),finished_at,id) WHERE finished_at is not null;--> statement-breakpoint
CREATE INDEX "queue_user_schedules_next_idx" ON "queue_user_schedules" USING btree (name,COALESCE(next_due_at, extended_due_at));