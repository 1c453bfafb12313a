import { type SqlPart, splitCtes } from "./sql-parts.js";

/** The SQL captured by the proxy, grouped by `application_name`. */
export type SentStatements = ReadonlyMap<string, ReadonlySet<string>>;

const TABLES = [
  "queue_jobs",
  "queue_processed_keys",
  "queue_workers",
  "queue_controls",
  "queue_schedules",
  "queue_user_schedules",
  "queue_limits",
  "queue_steps",
  "queue_messages",
  "queue_activity",
  "queue_journal",
];

/** Selects the statements that reference the queue's tables. */
function filterQueueStatements(
  sent: SentStatements,
): { readonly application: string; readonly sql: string }[] {
  return [...sent].flatMap(([application, texts]) =>
    [...texts]
      .filter((sql) => TABLES.some((table) => sql.includes(`"${table}"`)))
      .map((sql) => ({ application, sql })),
  );
}

/** Lets a test assert that the SQL checks had statements to inspect. */
export const countQueueStatements = (sent: SentStatements): number =>
  filterQueueStatements(sent).length;

/** Tokens in table position that need no schema: subqueries, keywords and built-in functions. */
const NON_TABLE_PATTERN =
  /^(\(|lateral\b|unnest\(|generate_series\(|rows\b|jsonb?_\w+\(|pg_\w+\(|pg_catalog\.|only\b)/;

/** Finds table names without a schema, which an object earlier in `search_path` could shadow. */
export function findUnqualifiedNames(sent: SentStatements): string[] {
  return filterQueueStatements(sent).flatMap(({ application, sql }) => {
    const parts = splitCtes(sql);
    const own = new Set([...parts.map(({ name }) => name), ...findNestedCteNames(sql)]);
    const found = [
      ...sql
        .replaceAll(/\s+/g, " ")
        // In these expressions, `from` is followed by a value, not a table.
        .replaceAll(/\b(epoch|distinct) from\b/g, "")
        .matchAll(/\b(?:from|join|update|into) (\(|[\w".]+\(?)/g),
    ];
    return found.flatMap(([whole, name = ""]) => {
      const isFine =
        name.includes('"."') ||
        own.has(name) ||
        NON_TABLE_PATTERN.test(name) ||
        // "for no key update skip locked", "do update set"
        /update (skip|set|nowait|of)$/.test(whole) ||
        findAliases(sql).has(name);
      return isFine ? [] : [`${application}: "${whole}" in ${truncateSql(sql)}`];
    });
  });
}

/** Finds CTE names, including those nested in subqueries. */
const findNestedCteNames = (sql: string): readonly string[] =>
  [...sql.matchAll(/\bwith (?:recursive )?(\w+) ?(?:as\b|\()|, (\w+) as materialized\b/g)].map(
    ([, first, further]) => first ?? further ?? "",
  );

/** Finds subquery aliases, as in `(…) as bound` or `lateral (…) known on true`. */
const findAliases = (sql: string): ReadonlySet<string> =>
  new Set([...sql.matchAll(/\) (?:as )?(\w+)/g)].map(([, alias = ""]) => alias));

/** The fence: conditions that every write for an attempt must include. */
const FENCE_PATTERNS = [
  /\bid = /,
  /lease_version = (item\.version|\$\d+::int|\(select \$\d+::text::int\[\]\)\[width_bucket\(id, )/,
  /started_at = 'epoch'::timestamptz \+ /,
  /status = '(running|done)'/,
];
/** Renewals and commits must also check that the lease has not expired. */
const LIVE_LEASE_PATTERN = /lease_until > statement_timestamp\(\)/;

/** CTEs that settle an attempt. Settling is allowed after lease expiry, until the next claim. */
const SETTLE_CTE_PATTERN = /^(complete|remove|discard|wait|restart|leave|end)_job$/;

/** A claim needs no fence: it locks rows that have no lease or an expired one. */
const CLAIM_PATTERNS = [/skip locked/, /lease_until is null/];

/** Unblocking the next job of an ordering key needs no fence if it changes no attempt column. */
const UNBLOCK_PATTERNS = [/blockers = 1/, /skip locked/, /pg_try_advisory_xact_lock/];
const SETS_ATTEMPT_COLUMN =
  /set[^;]*\b(status|attempts|lease_version|lease_until|locked_by|finished_at|outcome)\s*=(?=.*where)/;

/**
 * Waking a job, or linking it to a waiting step, needs no fence if it changes no attempt column.
 */
const WAKE_PATTERNS = [/finished_at is null/, /for no key update/];

/** Pruning needs no fence: it rechecks under the row lock that the jobs have finished. */
const PRUNE_PATTERNS = [
  /^delete/,
  /finished_at <=? statement_timestamp\(\)/,
  /for update skip locked/,
];

/**
 * Finds updates and deletes of jobs that lack the fence and do not claim, unblock, wake or prune.
 */
export function findUnfencedWrites(sent: SentStatements): string[] {
  return filterQueueStatements(sent)
    .filter(({ application, sql }) => application !== "app" || sql.includes("lease_version"))
    .flatMap(({ application, sql }) => {
      const parts = splitCtes(sql);
      return parts
        .filter(({ text }) => /^(update|delete from) "\w+"\."queue_jobs"/.test(text))
        .filter((part) => !isFenced(part, parts))
        .map((part) => `${application}: ${part.name} in ${truncateSql(sql)}`);
    });
}

/** A job that has missed a deadline need not be due, but must be unfinished, unleased and locked. */
const LATE_CLAIM_PATTERNS = [
  /(start|finish)_by <= statement_timestamp\(\)/,
  /finished_at is null/,
  /lease_until > \w+_timestamp\(\)\) is not true/,
  /for no key update skip locked/,
];

/** Whether the write, or a CTE that supplies its rows, has the required conditions. */
function isFenced(write: SqlPart, parts: readonly SqlPart[]): boolean {
  const sources = findSourceCtes(write, parts);
  const text = [write, ...sources].map((part) => part.text).join(" ");
  const isOutcome = SETTLE_CTE_PATTERN.test(write.name);
  if (
    FENCE_PATTERNS.every((rule) => rule.test(text)) &&
    (isOutcome || LIVE_LEASE_PATTERN.test(text))
  )
    return true;
  if (UNBLOCK_PATTERNS.every((rule) => rule.test(text)) && !SETS_ATTEMPT_COLUMN.test(write.text))
    return true;
  if (WAKE_PATTERNS.every((rule) => rule.test(text)) && !SETS_ATTEMPT_COLUMN.test(write.text))
    return true;
  if (PRUNE_PATTERNS.every((rule) => rule.test(text))) return true;
  const raisesVersion = /lease_version = lease_version \+ 1/.test(write.text);
  const claims = [CLAIM_PATTERNS, LATE_CLAIM_PATTERNS];
  return raisesVersion && claims.some((rules) => rules.every((rule) => rule.test(text)));
}

/** Returns the CTEs that `part` reads from, transitively. */
function findSourceCtes(part: SqlPart, parts: readonly SqlPart[]): SqlPart[] {
  const place = parts.indexOf(part);
  const direct = parts
    .slice(0, place)
    .filter(({ name }) => new RegExp(`\\b${name}\\b`).test(part.text));
  return [...new Set(direct.flatMap((source) => [source, ...findSourceCtes(source, parts)]))];
}

const truncateSql = (sql: string): string => sql.replaceAll(/\s+/g, " ").slice(0, 160);
