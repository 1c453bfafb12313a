/** Reads the start of each job's payload, for job lists. */
import { escapeJsonLine } from "../../admin/json-text.js";
import type { Executor } from "../../db/executor.js";
import { pgIntArray, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";

const PREVIEW_LENGTH = 120;

/**
 * PostgreSQL cannot read part of a `jsonb` value, so a payload that takes more space than this is
 * not read at all. `pg_column_size` reports the stored size without fetching the value.
 */
const MAX_PREVIEWED_BYTES = 8_000;

const READ_PAYLOAD_PREVIEWS = statement(
  "read_payload_previews",
  `
  select id::text as id,
    case when pg_column_size(payload) <= ${MAX_PREVIEWED_BYTES} then left(payload::text, ${PREVIEW_LENGTH} + 1) end as preview
  from {jobs} where id = any($ids::text::bigint[])`,
);

/** Maps job ids to the start of their payloads as JSON. Call it only if payloads may be shown. */
export async function readPayloadPreviews(
  executor: Executor,
  tables: TableNames,
  ids: readonly number[],
): Promise<ReadonlyMap<number, string>> {
  if (ids.length === 0) return new Map();
  const rows = await executor.run(READ_PAYLOAD_PREVIEWS(tables, { ids: pgIntArray(ids) }));
  return new Map(rows.map(({ id, preview }) => [Number(id), formatPreview(preview)]));
}

function formatPreview(start: unknown): string {
  if (typeof start !== "string") return "(large payload)";
  const characters = Array.from(start);
  const isCut = characters.length > PREVIEW_LENGTH;
  return escapeJsonLine(isCut ? `${characters.slice(0, -1).join("")}…` : start);
}
