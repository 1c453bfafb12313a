ALTER TABLE "queue_schedules" ADD COLUMN "cron" text;--> statement-breakpoint
ALTER TABLE "queue_schedules" ADD COLUMN "time_zone" text;