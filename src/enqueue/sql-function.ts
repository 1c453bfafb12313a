/** Generates the PL/pgSQL functions that enqueue jobs directly from SQL (ADR 0036). */
import { WAIT_FOR_STANDBY_SQL } from "../db/connections/standby.js";
import type { TableNames } from "../db/table-names.js";
import { MAX_CONTEXT_BYTES } from "../define/job-context.js";
import { MAX_TAG_BYTES, MAX_TAGS } from "../define/tags.js";
import {
  jobsToReplaceCte,
  lockJobsToCancelSql,
  notifyJobReplacedSql,
  recordDebouncedIdsSql,
  replaceJobsCte,
} from "../features/debounce/sql.js";
import { CANNOT_WAIT_MESSAGE, freeKeysSql, markFreedKeysSql } from "../features/keep-key/sql.js";
import { initialBlockedFlagSql, runnableJobOfKeySql } from "../row/heads.js";
import {
  type ColumnValues,
  type InsertSource,
  idempotencyKeyLookups,
  insertSql,
  sha256Sql,
  tagColumns,
  type UsedOptions,
} from "../row/insert.js";
import { DEBOUNCED_JOB_HASH, hasStatus, UNVALIDATED_PAYLOAD_VERSION } from "../row/states.js";
import { dueBeforeNextPollSql, notifyWorkersOfJobSql } from "./wake.js";

// jsonb stores numbers exactly, whereas JavaScript rounds them to the nearest double.

/**
 * SQL condition: the payload contains a number above 2^53 that JavaScript would round. A large
 * number is allowed if it survives conversion to `float8` and back. That is tested with both the
 * shortest and the 15-digit output format.
 */
const HAS_UNSAFE_NUMBER = `exists (
    select from jsonb_path_query($payload, 'strict $.** ? (@.type() == "number")') as found (number)
    where case when abs(number::numeric) <= ${Number.MAX_SAFE_INTEGER} then false when abs(number::numeric) > 1e308 then true
      else number::numeric not in (number::float8::text::numeric, number::float8::numeric) end
  )`;

/**
 * Tokenizes JSON into strings, decimal fractions (group 2) and everything else. The `E` literal
 * makes backslashes independent of `standard_conforming_strings`.
 */
const JSON_TOKEN_PATTERN = String.raw`E'("(?:[^"\\\\]|\\\\.)*"|([0-9]+[.][0-9]+)|[0-9]+|[^"0-9]+)'`;

/**
 * The payload with decimals normalized as by `JSON.stringify` (19.90 becomes 19.9, 5.0 becomes 5),
 * so that it hashes the same as when enqueued from TypeScript.
 */
const NORMALIZED_PAYLOAD_SQL = `(
  select string_agg(case
      when token[2] is null then token[1]
      when token[2]::numeric between 1e-307 and ${Number.MAX_SAFE_INTEGER} then token[2]::float8::text
      else trim_scale(token[2]::numeric)::text
    end, '' order by place)
  from regexp_matches($payload::text, ${JSON_TOKEN_PATTERN}, 'g') with ordinality as tokens (token, place)
)::jsonb`;

/** The defaults match those of `defineJob`. Function bodies refer to a parameter as `$name`. */
const COMMON_PARAMETERS = `
  queue text default 'default',
  priority integer default 5,
  max_attempts integer default 10,`;

const assertSql = (condition: string, message: string, code = "INVALID_OPTION"): string => `
  if (${condition}) is not true then
    raise invalid_parameter_value using message = 'drizzle-queue: ${code}, ${message}';
  end if;`;

const assertPayloadSql = (condition: string, message: string): string =>
  assertSql(condition, message, "INVALID_PAYLOAD");

const assertNameSql = (name: string): string =>
  assertSql(`octet_length($${name}) between 1 and 128`, `${name} must have 1 to 128 bytes`);

const assertKeySql = (key: string): string =>
  assertSql(
    `$${key} is null or octet_length($${key}) between 1 and 512`,
    `${key} must be null or have 1 to 512 bytes`,
  );

/**
 * Forces custom plans, since a generic plan cached while the table was empty would keep using a
 * sequential scan. `extra_float_digits` makes floats hash in their shortest form.
 */
const FUNCTION_SETTINGS = "set plan_cache_mode = force_custom_plan set extra_float_digits = 1";

/**
 * Sets `is_per_key` to whether the queue has a `perKey` limit. The caller may lack the grant to
 * read the limits table. That is an error only if it passed `limit_key`. Otherwise the job is still
 * enqueued, but may start slightly later.
 */
const DETECT_PER_KEY_LIMIT_SQL = `
  begin
    is_per_key := exists (select from {limits} where queue = $queue and max_per_key is not null);
  exception when insufficient_privilege then
    if $limit_key is not null then raise; end if;
  end;`;

const indent = (text: string, spaces: number): string =>
  text.replaceAll("\n", `\n${" ".repeat(spaces)}`);

const assertSafeNumbersSql = (): string =>
  assertPayloadSql(
    `not ${HAS_UNSAFE_NUMBER}`,
    "payload has a number above 2^53, which JavaScript would round. Pass it as text, such as id::text",
  );

/** The argument checks common to all enqueue functions. */
const argumentChecksSql = (maxPayloadBytes: number): string =>
  [
    ...["name", "queue"].map(assertNameSql),
    ...["ordering_key", "limit_key"].map(assertKeySql),
    assertSql("$priority between 0 and 9", "priority must be from 0 to 9"),
    assertSql("$max_attempts >= 1", "max_attempts must be 1 or more"),
    assertPayloadSql(
      `octet_length($payload::text) <= ${maxPayloadBytes}`,
      `payload must be JSON of at most ${maxPayloadBytes} bytes`,
    ),
    assertPayloadSql(
      `coalesce(octet_length(new_context::text), 0) <= ${MAX_CONTEXT_BYTES}`,
      `drizzle_queue.context must be JSON of at most ${MAX_CONTEXT_BYTES} bytes`,
    ),
    // The regular expression is a cheap prefilter: few payloads have 16 consecutive digits.
    `
  if $payload::text ~ '[0-9]{16}' then${indent(assertSafeNumbersSql(), 2)}
  end if;`,
    DETECT_PER_KEY_LIMIT_SQL,
    // Reject a limit key unless the queue has a `perKey` limit, since workers would ignore it.
    assertSql(
      "is_per_key or $limit_key is null",
      "limit_key needs a queue with a limit for each key. Set limits.perKey in the app, and start a worker once",
    ),
  ].join("");

/** SQL for the columns that have no function parameter of the same name. */
const COLUMN_EXPRESSIONS: ColumnValues = {
  holds_key: "nullif($hold_key_when_failed, false)",
  keep_key_ms: "new_keep_ms",
  fair_key: "$limit_key",
  context: "new_context",
  is_per_key: "is_per_key",
};

/** Inserts the job, which is due at `new_due_at`. */
function insertJobSql(shape: UsedOptions, extraColumns: ColumnValues = {}): string {
  const source: InsertSource = {
    fieldSql: ({ column }) => COLUMN_EXPRESSIONS[column] ?? `$${column}`,
    dueAt: "new_due_at",
    hash: "new_hash",
    blockers: "new_blockers",
    extraColumns: { payload_version: `${UNVALIDATED_PAYLOAD_VERSION}`, ...extraColumns },
  };
  return `${insertSql([...shape, "context"], source, "id")} into found_id;`;
}

const ASSIGN_BLOCKERS_SQL = `new_blockers :=${indent(initialBlockedFlagSql("$queue", "$ordering_key"), 2)};`;

/** Wakes a worker for the job `found_id`. */
const NOTIFY_WORKERS_SQL = `
  perform ${notifyWorkersOfJobSql(dueBeforeNextPollSql("new_due_at"))} from (select found_id as id, $queue as queue) as job;`;

/**
 * Wraps an insert in a loop that retries when a concurrent transaction took one of the job's keys.
 */
const retryLoopSql = (loopBody: string): string => `
  for round in 1..100 loop${indent(loopBody, 2)}
    continue when found_id is null;${indent(NOTIFY_WORKERS_SQL, 2)}
    return found_id;
  end loop;
  raise serialization_failure using message =
    'drizzle-queue: KEY_CONTENDED, a key was taken and freed 100 times, or the sequence of the jobs table is behind. Try again';`;

/** The specification of one generated enqueue function. */
interface SqlFunction {
  /** The function's name without the table prefix. */
  readonly name: string;
  readonly parameters: string;
  /** The PL/pgSQL variable declarations that only this variant of the enqueue function needs. */
  readonly variables: string;
  readonly checks: readonly string[];
  readonly loopBody: string;
}

const idempotencyLookups = idempotencyKeyLookups("$name", "$idempotency_key");

const RAISE_IF_INPUT_DIFFERS = `
    -- An earlier version of this function has hashed the numbers as they were written.
    if found_hash not in (new_hash, ${sha256Sql("$payload")}) then
      raise unique_violation using message =
        format('drizzle-queue: IDEMPOTENCY_CONFLICT, the idempotency key belongs to another input, that of job %s. Use another key only for different work', found_id);
    end if;`;

/** Frees the idempotency key if `keepKey` allows it. A restart may set the `ordering_key` argument. */
const FREE_KEY_SQL = `
  with added as (${markFreedKeysSql("select $name as name, $queue as queue, $idempotency_key as idempotency_key, $ordering_key as ordering_key, new_keep_ms as keep_key_ms", ["ordered", "restarting"])}
  ),${freeKeysSql(true).ctes}
  select concat(${freeKeysSql(true).barrier}), cannot_wait, coalesce(ordering_key, restart_key)
  into freed, is_conflict, $ordering_key from added;
  if is_conflict then
    raise unique_violation using message = 'drizzle-queue: IDEMPOTENCY_CONFLICT, ${CANNOT_WAIT_MESSAGE}';
  end if;`;

const SUPPORTED_OPTIONS: UsedOptions = ["ordered", "keyed", "ruled", "perKey", "limited", "far"];

/** Returns the job that has the idempotency key, or inserts the new one. */
const findOrInsertSql = (checkFound: string, shape: UsedOptions): string => `
  if $idempotency_key is not null then
    new_hash := ${sha256Sql("$payload")};
    if $payload::text ~ '[0-9][.][0-9]' then
      new_hash := ${sha256Sql(indent(NORMALIZED_PAYLOAD_SQL, 6))};
    end if;
    select id, input_hash into found_id, found_hash from (
      select id, input_hash from ${idempotencyLookups.jobs}
      union all select job_id, input_hash from ${idempotencyLookups.processedKeys}
    ) as known limit 1;${checkFound}
    if found_id is not null then
      perform ${indent(WAIT_FOR_STANDBY_SQL, 6)};
      return found_id;
    end if;
  end if;
  if $ordering_key is not null then
    ${indent(ASSIGN_BLOCKERS_SQL, 2)}
  end if;${insertJobSql(shape)}`;

/**
 * Never change the parameters: `create or replace` would add an overload and make calls ambiguous.
 */
const ENQUEUE_FUNCTION: SqlFunction = {
  name: "enqueue",
  parameters: `
  name text,
  payload jsonb,${COMMON_PARAMETERS}
  run_at timestamptz default null,
  idempotency_key text default null,
  ordering_key text default null,
  limit_key text default null,
  hold_key_when_failed boolean default false,
  sequence_number bigint default null`,
  variables: `
  new_due_at timestamptz := coalesce($run_at, statement_timestamp());
  new_hash bytea;
  found_hash bytea;`,
  checks: [
    assertKeySql("idempotency_key"),
    assertSql(
      "$ordering_key is not null or ($hold_key_when_failed is not true and $sequence_number is null)",
      "hold_key_when_failed and sequence_number need an ordering_key",
    ),
    assertSql(
      `coalesce($sequence_number, 0) between ${Number.MIN_SAFE_INTEGER} and ${Number.MAX_SAFE_INTEGER}`,
      "sequence_number must be null or a safe integer",
    ),
    assertSql(
      "new_due_at >= '0001-01-01 00:00+00' and new_due_at < '10000-01-01 00:00+00'",
      "run_at must be null or in the years 1 to 9999",
    ),
  ],
  loopBody: findOrInsertSql(RAISE_IF_INPUT_DIFFERS, SUPPORTED_OPTIONS),
};

/** The variant of the enqueue function that implements `keepKey`. */
const ENQUEUE_UNIQUE_FUNCTION: SqlFunction = {
  name: "enqueue_unique",
  parameters: `${ENQUEUE_FUNCTION.parameters},
  keep_key interval default '0'`,
  variables: `${ENQUEUE_FUNCTION.variables}
  new_keep_ms bigint;
  freed text;
  is_conflict boolean;`,
  checks: [
    ...ENQUEUE_FUNCTION.checks,
    assertSql("$keep_key between '0' and '10 years'", "keep_key must be from 0 to ten years"),
    assertSql(
      "$idempotency_key is not null and $hold_key_when_failed is not true",
      "keep_key needs an idempotency_key and no hold_key_when_failed",
    ),
  ],
  loopBody: `
  new_keep_ms := ceil(date_part('epoch', $keep_key) * 1000::float8);${FREE_KEY_SQL}${findOrInsertSql("", [...SUPPORTED_OPTIONS, "freeing"])}`,
};

/** Replaces the waiting debounced job with the same name and ordering key, if there is one. */
const replaceDebouncedSql = (shape: UsedOptions): string => `
  with listed as (
    select 1 as place, $queue as queue, $name as name, $payload as payload, $priority as priority, $max_attempts as max_attempts,
      $ordering_key as ordering_key, is_per_key, $limit_key as fair_key, new_due_at as due_at, $max_delay as max_delay
  ),${jobsToReplaceCte()},${replaceJobsCte(shape, "", { payload_version: `${UNVALIDATED_PAYLOAD_VERSION}`, trace_context: "null", context: "new_context" })}
  select id into found_id from replaced;`;

const DEBOUNCE_FUNCTION: SqlFunction = {
  name: "debounce",
  parameters: `
  name text,
  payload jsonb,
  ordering_key text,
  delay interval,
  max_delay interval,${COMMON_PARAMETERS}
  limit_key text default null,
  cancels_running boolean default false`,
  variables: `
  new_due_at timestamptz;`,
  checks: [
    assertSql("$ordering_key is not null", "ordering_key must not be null"),
    assertSql("$delay between '0' and '10 years'", "delay must be from 0 to ten years"),
    assertSql(
      "$max_delay between $delay and '10 years'",
      "max_delay must be from delay to ten years",
    ),
  ],
  loopBody: `
  new_due_at := statement_timestamp() + $delay;
  -- Only a queue with a limit for each key takes the privilege to change a limit key.
  if is_per_key then${indent(replaceDebouncedSql(["limited"]), 2)}
  else${indent(replaceDebouncedSql([]), 2)}
  end if;
  if found_id is null then
    if $cancels_running then
      perform ${indent(lockJobsToCancelSql("$queue", "$ordering_key", "$name"), 6)};
      perform ${notifyJobReplacedSql("found")};
    end if;
    ${indent(ASSIGN_BLOCKERS_SQL + insertJobSql(["ordered", "perKey", "limited"], { input_hash: DEBOUNCED_JOB_HASH }), 2)}
    perform ${recordDebouncedIdsSql("found_id")} from {jobs}
    where id = (${indent(runnableJobOfKeySql("$queue", "$ordering_key"), 4)}) and ${hasStatus("running")};
  end if;`,
};

const ENQUEUE_FUNCTIONS = [ENQUEUE_FUNCTION, ENQUEUE_UNIQUE_FUNCTION, DEBOUNCE_FUNCTION];

/**
 * Replaces a job's tags. The `tenant` tag is kept unless the caller sets it, so that cancelling by
 * tenant still finds the job. If the tags are unchanged the row is not locked, since it may be an
 * existing job returned by an idempotent enqueue.
 */
const TAG_FUNCTION = {
  name: "tag",
  parameters: `
  job_id bigint,
  tags jsonb`,
  body: `
declare
  new_tags jsonb;
begin${assertSql("jsonb_typeof($tags) = 'object'", "tags must be a JSON object")}
  new_tags := jsonb_build_object('tenant', (select tags -> 'tenant' from {jobs} where id = $job_id)) || $tags;
  select coalesce(jsonb_object_agg(key, value), '{}') into new_tags from jsonb_each_text(new_tags) where value <> '';${assertSql(
    `select count(*) <= ${MAX_TAGS} and bool_and(octet_length(key) between 1 and 128 and strpos(key, '=') = 0 and octet_length(value) <= ${MAX_TAG_BYTES}) is not false
    from jsonb_each_text(new_tags)`,
    `tags must be at most ${MAX_TAGS}, each with a name of 1 to 128 bytes without "=", and a value of up to ${MAX_TAG_BYTES} bytes`,
  )}
  update {jobs} set tags = new_tags, tag_hashes = ${tagColumns("new_tags").tag_hashes}
  where id = $job_id and tags is distinct from new_tags;
  return $job_id;
end`,
};

/** The unqualified names of all generated functions. */
export const enqueueFunctionNames = ({ prefix }: TableNames): readonly string[] =>
  [...ENQUEUE_FUNCTIONS, TAG_FUNCTION].map(({ name }) => prefix + name);

const functionBodySql = (spec: SqlFunction, maxPayloadBytes: number): string => `
declare${spec.variables}
  new_context jsonb := nullif(current_setting('drizzle_queue.context', true), '')::jsonb;
  new_blockers smallint := 0;
  is_per_key boolean := false;
  found_id bigint;
begin${spec.checks.join("")}${argumentChecksSql(maxPayloadBytes)}
${retryLoopSql(spec.loopBody)}
end`;

function createFunctionSql(tables: TableNames, spec: typeof TAG_FUNCTION): string {
  const name = `"${tables.prefix}${spec.name}"`;
  const body = `\n#variable_conflict use_column${spec.body}\n`;
  // Substitute in a single pass, since a table name may itself look like a placeholder.
  const text = body.replaceAll(
    /\$(\w+)|\{([a-z]\w*)\}/g,
    (_, argument: string | undefined, table: keyof TableNames) =>
      argument === undefined ? tables[table] : `${name}.${argument}`,
  );
  let tag = "body";
  while (text.includes(`$${tag}$`)) tag += "_";
  return `create or replace function "${tables.schema}".${name}(${spec.parameters}
) returns bigint
language plpgsql ${FUNCTION_SETTINGS} as $${tag}$${text}$${tag}$;`;
}

/**
 * SQL that creates the enqueue functions for triggers, scripts and other languages. They are built
 * from the same fragments as the library's own inserts.
 */
export function enqueueFunctionSql(tables: TableNames, maxPayloadBytes: number): string {
  const specs = ENQUEUE_FUNCTIONS.map((spec) => ({
    ...spec,
    body: functionBodySql(spec, maxPayloadBytes),
  }));
  const statements = [...specs, TAG_FUNCTION].map((spec) => createFunctionSql(tables, spec));
  // The marker makes drizzle-kit send each statement separately, as some drivers require.
  return statements.join("\n--> statement-breakpoint\n");
}
