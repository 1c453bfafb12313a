ALTER TABLE "queue_jobs" ADD COLUMN "payload_edited_at" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "superseded_at" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_processed_keys" ADD COLUMN "deleted_outcome" text;--> statement-breakpoint
ALTER TABLE "queue_processed_keys" ADD COLUMN "deleted_job_id" bigint;--> statement-breakpoint
ALTER TABLE "queue_schedules" ADD COLUMN "cron" text;--> statement-breakpoint
ALTER TABLE "queue_schedules" ADD COLUMN "time_zone" text;