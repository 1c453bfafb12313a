ALTER TABLE "queue_jobs" ADD COLUMN "replaced_at" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "followed_up_at" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_journal" ADD COLUMN "reused_id" bigint;--> statement-breakpoint
ALTER TABLE "queue_limits" ADD COLUMN "pending_starts" jsonb DEFAULT '{}'::jsonb NOT NULL;--> statement-breakpoint
ALTER TABLE "queue_steps" ADD COLUMN "job_created_at" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_steps" ADD COLUMN "races_lost" integer;--> statement-breakpoint
ALTER TABLE "queue_steps" ADD COLUMN "after_position" integer;--> statement-breakpoint
ALTER TABLE "queue_workers" ADD COLUMN "cancel_names" text[];--> statement-breakpoint
CREATE INDEX "queue_jobs_cancelled_idx" ON "queue_jobs" USING btree ("name","finished_at") WHERE outcome = 'cancelled' and (followed_up_at is null or followed_up_at < cancel_requested_at);--> statement-breakpoint
CREATE INDEX "queue_processed_keys_job_idx" ON "queue_processed_keys" USING btree ("job_id");--> statement-breakpoint
CREATE INDEX "queue_steps_failed_idx" ON "queue_steps" USING btree ("id") WHERE children is not null and has_failed;