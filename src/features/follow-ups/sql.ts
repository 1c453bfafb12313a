/**
 * The SQL that inserts follow-ups, and the statements of `whenFailed`.
 *
 * Invariant: a job that has failed for good, and whose definition names a follow-up in `whenFailed`, has
 * exactly one for that failure. The statement that writes `failed` inserts it, under the same guard:
 * so both are written or neither, and a statement that is sent again finds nothing left to fail.
 *
 * As in an enqueue, one job may stand for several: that of an idempotency key, or a debounced one.
 */
import type { Said } from "../../db/compose.js";
import { textList } from "../../db/statement.js";
import { rowAbout } from "../../engine/claim/answer.js";
import { type ClaimExtension, type ClaimRequest, extended } from "../../engine/claim/request.js";
import { IS_CHOSEN_AS_LOST, leaseError } from "../../engine/claim/scan-sql.js";
import { leaseEnd, wordIndexes } from "../../engine/claim/sql.js";
import type { FollowUpsSql, SettleItem } from "../../engine/settle/sql.js";
import { insertRowsParts } from "../../enqueue/insert-rows.js";
import { fieldsOf, milliseconds, type NewJob, type Shape, shapeOfJobs } from "../../row/insert.js";
import { hasStatus } from "../../row/states.js";
import { toFailing } from "../../row/transitions.js";

/** A job that was enqueued by a settling statement. */
export interface FollowUp {
  readonly id: number;
  readonly name: string;
  readonly queue: string;
  readonly orderingKey: string | null;
  /** False if another job had its idempotency key before, or was replaced. Then `id` is that job's. */
  readonly created: boolean;
}

/** What the follow-ups of every statement are taken to have. A connection keeps a query plan for each shape, so there are few. */
const ALWAYS: Shape = ["ordered", "keyed", "traced"];

const read = (name: keyof NewJob, type: string): string =>
  type === "jsonb" ? `job -> '${name}'` : `(job ->> '${name}')::${type}`;

/** How a job has ended that gets a follow-up. */
type End = "failed" | "cancelled";

/** The follow-ups of those jobs of the parts `settled` that have this end, in the order of these jobs. */
function followUpRows(settled: readonly string[], shape: Shape, end: End): string {
  const fields = fieldsOf(shape).map(
    ({ name, type, column }) => `${read(name, type)} as ${column}`,
  );
  const rows = `
    select place, ${fields.join(", ")}, ${read("input", "jsonb")} as input,
      statement_timestamp() + ${milliseconds(read("delayMs", "float8"))} as due_at,
      ${milliseconds(read("maxDelayMs", "float8"))} as max_delay
    from (
      select id as place, (select $follow_ups::text::jsonb) -> id::text as job
      from (${settled.map((part) => `select id, status from ${part}`).join(" union all ")}) as ended where ${hasStatus(end)}
    ) as ${end}
    where job is not null`;
  if (!shape.includes("debounced")) return rows;
  return `
    select * from (
      select *, lead(name) over (partition by queue, ordering_key order by place) as next_name from (${rows}) as one
    ) as one
    -- Of debounced jobs that follow each other in their ordering key, the last one counts.
    where max_delay is null or next_name is distinct from name`;
}

/**
 * The parts that enqueue the follow-ups of those jobs of `settled` that have this end. They need the
 * value `follow_ups`.
 *
 * A follow-up with an ordering key goes in as blocked, as if an earlier job had that ordering key. Its worker frees it at once.
 */
const followUpParts = (settled: readonly string[], shape: Shape, end: End): string => `
  ${insertRowsParts([...ALWAYS, ...shape], {
    given: (all) => followUpRows(settled, all, end),
    kind: "follow-ups",
  })},
  follow_ups as (
    select concat_ws(',', '"followed"', json_build_object(
      'id', id, 'name', name, 'queue', queue, 'orderingKey', ordering_key, 'created', created
    )) as said
    from (
      select id, name, queue, ordering_key, true as created from ${shape.includes("debounced") ? "inserted" : "written"}
      union all
      select known_id, name, queue, null, false from item where known_id is not null
    ) as one
  )`;

/** The part of a statement that enqueues these follow-ups, each for the job of its `id`. */
export function followUpsSql(
  items: readonly Pick<SettleItem, "id" | "followUp">[],
  end: End,
): FollowUpsSql {
  const jobs = items.flatMap(({ followUp }) => followUp ?? []);
  const shape = shapeOfJobs(jobs).filter((feature) => !ALWAYS.includes(feature));
  const byId = items.flatMap(({ id, followUp }) => (followUp ? `"${id}":${textOf(followUp)}` : []));
  return {
    name: [end === "failed" ? "followed" : "follow_up_cancelled", ...shape].join("_"),
    parts: (settled) => followUpParts(settled, shape, end),
    result: "follow_ups",
    wakes: "select queue, name, count(*) as jobs from written group by queue, name",
    values: { follow_ups: `{${byId.join(",")}}` },
  };
}

/** The follow-ups that a settle statement enqueues for those of its items that fail. */
export const followUpsOfItems = (items: readonly SettleItem[]): FollowUpsSql | undefined =>
  items.some(({ followUp }) => followUp !== undefined) ? followUpsSql(items, "failed") : undefined;

/** As JSON, in which some parts are JSON already. */
function textOf({ payload, input, context, traceContext, ...rest }: NewJob): string {
  const told = JSON.stringify(rest).slice(0, -1);
  const inputText = input === null ? "" : `,"input":${input}`;
  const contextText = context === null ? "" : `,"context":${context}`;
  const traceText = traceContext === null ? "" : `,"traceContext":${traceContext}`;
  return `${told},"payload":${payload}${inputText}${contextText}${traceText}}`;
}

/** Reads the follow-ups from what a statement says. */
export const readFollowUps = (rows: readonly Said[]): readonly FollowUp[] =>
  rows.filter(([, about]) => about === "followed").map(([, , followUp]) => followUp as FollowUp);

const isFailing = `attempts >= max_attempts and cancel_requested_at is null and name in (select unnest($followed::text::text[]))`;

const failingPart = `
  failing as (
    update {jobs} as job
    set ${toFailing(leaseEnd)}, ${leaseError}
    where ${IS_CHOSEN_AS_LOST} and ${isFailing}
    returning ${rowAbout(`'"failing"'`, wordIndexes)}
  )`;

/**
 * Keeps scans from ending a lost job that has no attempt left and names a follow-up. The worker takes such a job over and
 * settles it as failed, so that all follow-ups are enqueued in one way.
 *
 * @param followed The served names whose jobs have a follow-up when they have failed.
 */
export function failLostJobs(followed: readonly string[]): (request: ClaimRequest) => ClaimRequest {
  const failing: ClaimExtension = {
    name: "failing",
    recovers: ` and (${isFailing}) is not true`,
    parts: () => failingPart,
    results: ["failing"],
    values: { followed: textList(followed) },
  };
  return (request) =>
    request.scan === undefined || followed.length === 0 ? request : extended(request, failing);
}
