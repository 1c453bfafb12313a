CREATE TABLE "queue_output" (
	"id" bigint PRIMARY KEY GENERATED ALWAYS AS IDENTITY (sequence name "queue_output_id_seq" INCREMENT BY 1 MINVALUE 1 MAXVALUE 9223372036854775807 START WITH 1 CACHE 1),
	"job_id" bigint NOT NULL,
	"job_created_at" timestamp with time zone NOT NULL,
	"written_at" timestamp with time zone DEFAULT now() NOT NULL,
	"lease_version" integer NOT NULL,
	"number" integer NOT NULL,
	"chunks_from" integer,
	"chunk_count" integer NOT NULL,
	"is_cut" boolean NOT NULL,
	"chunks" text,
	"log" text,
	"notes" text
);
--> statement-breakpoint
CREATE TABLE "answers" (
	"job_id" bigint NOT NULL,
	"text" text NOT NULL
);
--> statement-breakpoint
CREATE TABLE "refunds" (
	"order_id" integer NOT NULL,
	"cents" integer NOT NULL
);
--> statement-breakpoint
ALTER TABLE "queue_controls" ADD COLUMN "of_queue" text;--> statement-breakpoint
ALTER TABLE "queue_controls" ADD COLUMN "limit_key" text;--> statement-breakpoint
ALTER TABLE "queue_controls" ADD COLUMN "limits" jsonb;--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "replaced_at" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "followed_up_at" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "fair_key" text;--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "line_checked_at" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "waits_for" text;--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "unshifted_at" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "start_by" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "tags" jsonb;--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "tag_hashes" integer[];--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "keep_key_ms" bigint;--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "freed_key" text;--> statement-breakpoint
ALTER TABLE "queue_jobs" ADD COLUMN "context" jsonb;--> statement-breakpoint
ALTER TABLE "queue_journal" ADD COLUMN "reused_id" bigint;--> statement-breakpoint
ALTER TABLE "queue_journal" ADD COLUMN "tags" jsonb;--> statement-breakpoint
ALTER TABLE "queue_journal" ADD COLUMN "tag_hashes" integer[];--> statement-breakpoint
ALTER TABLE "queue_limits" ADD COLUMN "pending_starts" jsonb DEFAULT '{}'::jsonb NOT NULL;--> statement-breakpoint
ALTER TABLE "queue_limits" ADD COLUMN "max_key_starts" integer;--> statement-breakpoint
ALTER TABLE "queue_limits" ADD COLUMN "key_per_ms" integer;--> statement-breakpoint
ALTER TABLE "queue_limits" ADD COLUMN "pending_key_starts" jsonb;--> statement-breakpoint
ALTER TABLE "queue_limits" ADD COLUMN "of_queue" text;--> statement-breakpoint
ALTER TABLE "queue_limits" ADD COLUMN "limit_key" text;--> statement-breakpoint
ALTER TABLE "queue_limits" ADD COLUMN "held_until" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_limits" ADD COLUMN "key_starts" bigint[];--> statement-breakpoint
ALTER TABLE "queue_messages" ADD COLUMN "idempotency_key" text;--> statement-breakpoint
ALTER TABLE "queue_messages" ADD COLUMN "input_hash" "bytea";--> statement-breakpoint
ALTER TABLE "queue_messages" ADD COLUMN "tenant" text;--> statement-breakpoint
ALTER TABLE "queue_steps" ADD COLUMN "job_created_at" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_steps" ADD COLUMN "races_lost" integer;--> statement-breakpoint
ALTER TABLE "queue_steps" ADD COLUMN "after_position" integer;--> statement-breakpoint
ALTER TABLE "queue_steps" ADD COLUMN "tenant" text;--> statement-breakpoint
ALTER TABLE "queue_user_schedules" ADD COLUMN "paused_at" timestamp with time zone;--> statement-breakpoint
ALTER TABLE "queue_workers" ADD COLUMN "cancel_names" text[];--> statement-breakpoint
CREATE UNIQUE INDEX "queue_output_number_unique" ON "queue_output" USING btree ("job_id","job_created_at","lease_version","number");--> statement-breakpoint
CREATE INDEX "queue_controls_paused_idx" ON "queue_controls" USING btree ("queue") WHERE paused_at is not null;--> statement-breakpoint
CREATE INDEX "queue_jobs_in_line_idx" ON "queue_jobs" USING btree (queue,isfinite(line_checked_at),priority,coalesce(fair_key, ''),name,available_at,id) WHERE available_at <= line_checked_at and finished_at is null and blockers < 1;--> statement-breakpoint
CREATE INDEX "queue_jobs_before_line_idx" ON "queue_jobs" USING btree ("queue","priority","available_at","id") WHERE available_at > line_checked_at and finished_at is null and blockers < 1;--> statement-breakpoint
CREATE INDEX "queue_jobs_old_rows_idx" ON "queue_jobs" USING btree ("finished_at","id") WHERE length(limit_key) > 0 or (available_at >= '2110-01-01 00:00+00' and available_at < '2640-01-01 00:00+00' and available_at is distinct from unshifted_at);--> statement-breakpoint
CREATE INDEX "queue_jobs_cancelled_idx" ON "queue_jobs" USING btree ("name","finished_at") WHERE outcome = 'cancelled' and (followed_up_at is null or followed_up_at < cancel_requested_at);--> statement-breakpoint
CREATE INDEX "queue_jobs_start_by_idx" ON "queue_jobs" USING btree ("start_by") WHERE start_by is not null and finished_at is null;--> statement-breakpoint
CREATE INDEX "queue_jobs_tags_idx" ON "queue_jobs" USING gin (tag_hashes,(array[(id >> 15 & 1023) * 256 + coalesce(ascii(outcome), 0)])) WITH (fastupdate=off) WHERE tag_hashes is not null;--> statement-breakpoint
CREATE INDEX "queue_journal_tags_idx" ON "queue_journal" USING gin (tag_hashes,(array[(id >> 15 & 1023) * 256 + coalesce(ascii(outcome), 0)])) WITH (fastupdate=off) WHERE tag_hashes is not null;--> statement-breakpoint
CREATE INDEX "queue_limits_key_idx" ON "queue_limits" USING btree ("limit_key","held_until","of_queue") WHERE limit_key is not null;--> statement-breakpoint
CREATE UNIQUE INDEX "queue_messages_idempotency_unique" ON "queue_messages" USING btree ("name","idempotency_key") WHERE idempotency_key is not null;--> statement-breakpoint
CREATE INDEX "queue_processed_keys_job_idx" ON "queue_processed_keys" USING btree ("job_id");--> statement-breakpoint
CREATE INDEX "queue_steps_failed_idx" ON "queue_steps" USING btree ("id") WHERE children is not null and has_failed;