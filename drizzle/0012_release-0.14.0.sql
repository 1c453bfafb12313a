ALTER TABLE "queue_jobs" ADD COLUMN "first_due_at" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "released_at" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "cut_off_at" timestamp with time zone;