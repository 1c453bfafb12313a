/** The labelled fields that the CLI and the dashboard show for a job. */

import { WAIT_REASON_LABELS } from "../../admin/explain/explain-job.js";
import { formatTime, isNeverDue, type TextSegment } from "../../feature-admin/format.js";
import { formatProgress } from "../../features/progress/admin.js";
import type { StoredJobDetails } from "../../row/read.js";
import { formatTags } from "../text/format.js";

export interface JobField {
  /** The field's label, in lower case. */
  readonly name: string;
  readonly text: string;
  /** A rich version of `text` for the dashboard, such as a link. */
  readonly richValue?: TextSegment;
  /** Whether the CLI appends this field to the previous field's line. */
  readonly isInline?: boolean;
}

const textField = (name: string, value: string | number | null): JobField | null =>
  value === null ? null : { name, text: String(value) };

const monospaceField = (name: string, text: string | null): JobField | null =>
  text === null ? null : { name, text, richValue: { kind: "code", text } };

/** Lists a job's fields for display. Add an entry here when the stored job gains a column. */
export function getJobFields(
  job: StoredJobDetails,
  parent: Pick<StoredJobDetails, "id" | "name" | "status"> | null,
  now: Date,
): readonly JobField[] {
  const { queue, name, status, progress, availableAt, waitsFor, tags } = job;
  const filter = { status, queue, name };
  const tagsText = formatTags(tags).join(", ");
  const timeField = (label: string, at: Date | null): JobField | null =>
    at && { name: label, text: formatTime(at, now), richValue: { kind: "time", at } };
  const fields: readonly (JobField | null)[] = [
    { name: "queue", text: queue, richValue: { kind: "jobs", text: queue, filter } },
    { name: "priority", text: String(job.priority), isInline: true },
    tagsText === "" ? null : { name: "tags", text: tagsText, richValue: { kind: "tags", tags } },
    textField("attempts", `${job.attempts} of ${job.maxAttempts}`),
    progress && {
      name: "progress",
      text: formatProgress(progress),
      richValue: { kind: "progress", progress },
    },
    timeField("enqueued", job.createdAt),
    timeField("payload edited", job.payloadEditedAt ?? null),
    textField("waits for", waitsFor && WAIT_REASON_LABELS[waitsFor]),
    timeField("due", isNeverDue(availableAt) ? null : availableAt),
    timeField("start by", job.startBy),
    timeField("finish by", job.finishBy ?? null),
    timeField("started", job.startedAt),
    timeField("finished", job.finishedAt),
    monospaceField("worker", job.lockedBy),
    timeField("lease until", job.leaseUntil),
    textField("expired leases", job.expiredLeases || null),
    monospaceField("idempotency key", job.idempotencyKey),
    monospaceField("ordering key", job.orderingKey),
    textField("sequence number", job.sequenceNumber),
    monospaceField("limit key", job.limitKey),
    parent && {
      name: "enqueued by",
      text: `a step of job ${parent.id}, ${parent.name}`,
      richValue: { kind: "job", ...parent },
    },
  ];
  return fields.filter((field) => field !== null);
}
