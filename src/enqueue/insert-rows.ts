/** SQL that inserts jobs which come as the rows of a query: those of an enqueue batch, and follow-ups. */
import type { Row } from "../db/executor.js";
import type { Values } from "../db/statement.js";
import { OUTDATE_OLDER, replacedPart, waitingPart } from "../features/debounce/sql.js";
import { FREE_KEYS, isBeingCancelled, withFreesKey } from "../features/keep-key/sql.js";
import { blockersOf } from "../row/heads.js";
import {
  BY_IDEMPOTENCY_KEY,
  hashOf,
  insertSql,
  rowsOfIdempotencyKey,
  type Shape,
  type Source,
} from "../row/insert.js";
import { BLOCKED, DEBOUNCED, hasStatus } from "../row/states.js";

/** Jobs that come as the rows of a query: a batch, or the follow-ups of a settling statement. */
export interface Rows {
  /**
   * The query. It has the columns of `fieldsOf(shape)`, `place` for the order of the jobs, and
   * `due_at`. If the shape is keyed it has `input`, and if it is debounced `max_delay`. A batch that
   * is cancelling has `cancels_running`.
   */
  readonly given: (shape: Shape) => string;
  /**
   * - `batch`: nothing is written if an idempotency key belongs to another input. A job may become the
   *   head of its ordering key.
   * - `follow-ups`: the job that has an idempotency key stands for the new one, whatever its input. A
   *   job with an ordering key is blocked, and no id is drawn beforehand, which would take a privilege.
   */
  readonly kind: "batch" | "follow-ups";
  readonly gates?: readonly Gate[] | undefined;
}

/** A part of a batch's statement that may keep it from writing jobs: the check of a backlog, or the insert of a message. */
export interface Gate {
  /** The last words of the statement's name. Gates of one name have the same SQL. */
  readonly name: string;
  /**
   * @param newJobs A table and a condition: the jobs that would be added.
   * @param mayWrite A condition: no idempotency key belongs to another input, and the gates before this one are open.
   */
  readonly parts: (newJobs: string, mayWrite: string) => string;
  /** A condition: the statement may write jobs. */
  readonly isOpen: string;
  /** The columns that it adds to the statement's answer. */
  readonly answer: string;
  readonly values: Values;
  /** Reads these columns, and tells whether the enqueue ends here without jobs. The last gate is asked first. */
  readonly stops: (row: Row) => boolean;
}

const known = rowsOfIdempotencyKey("given.name", "given.idempotency_key");

/** The earlier input conflicts unless it equals the new input or the new payload (ADR 0006). */
const HAS_OTHER_INPUT = `case when known.input_hash is not null then
      known.input_hash not in (${hashOf("coalesce(input, payload)")}, ${hashOf("payload")}) end`;

/** With `keepKey`, any input matches. But a job that is being cancelled will not do the new job's work. */
const CONFLICTS_WITH_KEPT_KEY = `case when keep_key_ms is null then ${HAS_OTHER_INPUT}
      when keep_key_ms = 0 and ${hasStatus("running", "known.")} then ${isBeingCancelled("known.id")} end`;

/** The message for an enqueue that finds such a job. It is also used in SQL string literals. */
export const BEING_CANCELLED_MESSAGE =
  "the job with this idempotency key is being cancelled, but is still running. Enqueue again once it has ended. To restart a running job, replace keepKey with debounce: { key, cancelsRunning: true }";

/**
 * Looks up each idempotency key by itself. A join would be planned for 100 rows, which is
 * PostgreSQL's estimate for any JSON text.
 *
 * The jobs are searched before the processed keys, since their rows say more.
 *
 * @param isFreeing Whether some jobs have `keepKey`.
 */
const lookUp = (given: string, idColumn: string, isFreeing: boolean): string => `
  select given.*, case when idempotency_key is not null then ${hashOf("coalesce(input, payload)")} end as hash,
    known.id as ${idColumn}, known.status as known_status,
    ${isFreeing ? CONFLICTS_WITH_KEPT_KEY : HAS_OTHER_INPUT} as is_conflict
  from (${isFreeing ? withFreesKey(given) : given}) given
  left join lateral (
    select id, status, input_hash from ${known.jobs}
    union all select job_id, 'done', input_hash from ${known.processedKeys}
    limit 1
  ) known on ${isFreeing ? "not frees_key" : "true"}`;

/** SQL that draws the id of a new job. It needs the value `jobsTable`, and the privilege to use the sequence. */
export const NEXT_JOB_ID =
  "nextval((select pg_get_serial_sequence($jobsTable::text, 'id')::regclass))";

/** The jobs get their ids in the given order, since jobs that are due at the same time run in the order of their ids. */
const withIds = (jobs: string): string => `
  select ${NEXT_JOB_ID} as id, ordered.*
  from (${jobs} order by place) ordered`;

/** Of several jobs of one ordering key, only the first may become its head. */
const withBlockers = (jobs: string): string => `
  select added.*, case when ordering_key is null then 0 when nth > 1 then ${BLOCKED} else ${blockersOf("added.queue", "added.ordering_key")} end as blockers
  from (
    select *, row_number() over (partition by queue, ordering_key order by id) as nth from (${jobs}) drawn
  ) added`;

/** Without ids that were drawn before, the jobs of an ordering key have to be inserted in their order. */
const BY_ORDERING_KEY = `ordering_key collate "C" nulls first, case when ordering_key is not null then place end, ${BY_IDEMPOTENCY_KEY}`;

const FROM_ROWS: Source = {
  read: ({ column }) => column,
  dueAt: "due_at",
  hash: "hash",
};

const returned = (shape: Shape): string =>
  `id, queue, name, ${shape.includes("ordered") ? "ordering_key, " : ""}available_at as due_at`;

/**
 * The part `written` for jobs that have neither an idempotency key nor an ordering key. They need no
 * lookup, no hash and no sort, which took 8 of the server's 19 µs for a job.
 *
 * `order by place` needs no sort, since the rows come in that order. The ids are drawn in the same order.
 */
export const keylessPart = (shape: Shape, given: string): string =>
  `written as (${insertSql(shape, { ...FROM_ROWS, from: `(${given}) given order by place` }, returned(shape))})`;

/** The query of the part `added`: the jobs that are to be inserted, with what their insert needs. */
function addedOf(shape: Shape, kind: Rows["kind"], jobs: string): string {
  if (kind === "follow-ups") return jobs;
  return shape.includes("ordered") ? withBlockers(withIds(jobs)) : withIds(jobs);
}

/** What a statement does to earlier jobs before it inserts those of the part `added`. */
interface Preparation {
  readonly parts: string;
  /** A list of values that cannot be computed before the parts have run. */
  readonly done: string;
}

/** A follow-up outdates older jobs without a lock, for which its worker must not wait. */
const preparationsOf = (shape: Shape, kind: Rows["kind"]): readonly Preparation[] => [
  ...(shape.includes("freeing") ? [FREE_KEYS] : []),
  ...(shape.includes("cancelling") && kind === "batch" ? [OUTDATE_OLDER] : []),
];

/** Inserts the jobs of the part `added`. A debounced one gets its mark in place of a hash. */
function insertAdded(shape: Shape, kind: Rows["kind"]): string {
  const done = preparationsOf(shape, kind).map((each) => each.done);
  const added = done.length === 0 ? "added" : `added where concat(${done.join(", ")}) <> ''`;
  const source: Source =
    kind === "batch"
      ? {
          ...FROM_ROWS,
          blockers: "blockers",
          more: { id: "id" },
          from: `${added} order by ${BY_IDEMPOTENCY_KEY}`,
        }
      : { ...FROM_ROWS, from: `${added} order by ${BY_ORDERING_KEY}` };
  if (!shape.includes("debounced")) return insertSql(shape, source, returned(shape));
  const hash = `case when max_delay is null then hash else ${DEBOUNCED} end`;
  return insertSql([...shape, "keyed"], { ...source, hash }, returned(shape));
}

/**
 * The parts of a statement that insert jobs, find those whose idempotency key is known, and let
 * debounced ones replace a waiting job. A batch needs the value `jobsTable`. What follows may read:
 *
 * - `item`: each given job. It has a `known_id` if another job stands for it.
 * - `added`: the jobs to insert. In a batch each has the `id` that it has drawn.
 * - `written`: the rows that were inserted or replaced. With debounced jobs, `inserted` has the former.
 *   A job is missing if another transaction has just taken its key.
 */
export function insertRowsParts(shape: Shape, rows: Rows): string {
  const { given, kind, gates = [] } = rows;
  const isDebounced = shape.includes("debounced");
  const idColumn = isDebounced ? "found_id" : "known_id";
  const listed = lookUp(given([...shape, "keyed"]), idColumn, shape.includes("freeing"));
  const [source, isNew] = isDebounced
    ? ["listed", "found_id is null and place not in (select place from waiting)"]
    : ["item", "known_id is null"];
  const newJobs = `${source} where ${isNew}`;
  const noConflict =
    kind === "batch" ? ` and not exists (select from ${source} where is_conflict)` : "";
  const areOpen = (count?: number): string =>
    gates.slice(0, count).reduce((all, { isOpen }) => `${all} and ${isOpen}`, "");
  const added = [
    ...gates.map((gate, nth) => gate.parts(newJobs, `true${noConflict}${areOpen(nth)}`)),
    `added as (${addedOf(shape, kind, `select * from ${newJobs}${noConflict}${areOpen()}`)})`,
    ...preparationsOf(shape, kind).map(({ parts }) => parts),
  ].join(", ");
  const insert = insertAdded(shape, kind);
  if (!isDebounced) return `item as (${listed}), ${added}, written as (${insert})`;
  const isComplete = kind === "batch" && replacesLast(shape) ? ` and ${ALL_ARE_INSERTED}` : "";
  return `listed as (${listed}), ${waitingPart(noConflict)}, ${added}, inserted as (${insert}),
  ${replacedPart(shape, areOpen() + isComplete)},
  item as (
    select listed.*, coalesce(found_id, replaced.id) as known_id from listed left join replaced using (place)
  ),
  written as (select * from inserted union all select id, queue, name, ordering_key, due_at from replaced)`;
}

/**
 * Whether a batch replaces debounced jobs only once all its other jobs are inserted. If another transaction has just
 * taken an idempotency key, the next round may find a conflict, and a replacement could not be taken back.
 */
export const replacesLast = (shape: Shape): boolean =>
  shape.includes("debounced") && shape.includes("keyed");

const ALL_ARE_INSERTED = "(select count(*) from inserted) = (select count(*) from added)";
