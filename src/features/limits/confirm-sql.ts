/**
 * Records when the jobs of a rate-limited queue really started (ADR 0024).
 *
 * The rate limit applies to handler calls, but a claimed job may first wait for a slot. So a claim
 * records each start as pending, and a pending start does not age out of the rate window. After
 * calling the handlers, the worker confirms the starts, which dates them to that moment. Confirming
 * also removes the starts of jobs that were released without running.
 */

import type { Executor } from "../../db/executor.js";
import { statement, type Values } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { ClaimRequest } from "../../engine/claim/request.js";
import { PLAIN_CLAIM } from "../../engine/claim/sql.js";
import { setPendingKeyStarts, storeKeyStartsCtes } from "./per-key/starts-sql.js";
import { CONFIRMED_START_TIMES_SQL, IS_ROW_UNCHANGED, lockQueueRowCtes } from "./queue-row-sql.js";

/**
 * 1. Lock the queue's row. Produces: locked_queue_row, queue_state
 * 2. Move confirmed key starts to the keys' rows. Reads: queue_state. Produces: earlier_key_starts
 * 3. Update the queue's row. Reads: queue_state, earlier_key_starts
 */
const CONFIRM_STARTS = statement(
  "confirm_starts",
  `
  with ${lockQueueRowCtes("pending_key_starts")},
  queue_state as materialized (select * from locked_queue_row where ${IS_ROW_UNCHANGED}),
  ${storeKeyStartsCtes("true")}
  update {limits} set pending_starts = pending_starts - array(select jsonb_object_keys($unused::text::jsonb)),
    starts = ${CONFIRMED_START_TIMES_SQL}, ${setPendingKeyStarts()}
  where ctid = (select row_version from queue_state)
  returning queue`,
);

export interface StartConfirmation {
  /** The claim's server timestamp. It identifies the claim's entries in the rate limit's state. */
  readonly claimedAtUs: number;
  /** How many of the claim's jobs never ran, and so must not count against the rate limit. */
  readonly unused: number;
  /** How many of the claim's jobs never ran, by limit key. */
  readonly unstartedByKey?: Readonly<Record<string, number>>;
}

export function confirmationValues(claims: readonly StartConfirmation[]): Values {
  const byClaim = (getValue: (claim: StartConfirmation) => unknown): string =>
    JSON.stringify(Object.fromEntries(claims.map((claim) => [claim.claimedAtUs, getValue(claim)])));
  return {
    unused: byClaim(({ unused }) => unused),
    unused_by_key: byClaim(({ unstartedByKey = {} }) => unstartedByKey),
  };
}

/**
 * Makes a claim also record which jobs of earlier claims really started, for the rate limit. This
 * takes effect only if the claim leases a job.
 */
export const withConfirmedStarts = (
  request: ClaimRequest,
  claims: readonly StartConfirmation[],
): ClaimRequest => {
  const { kind = PLAIN_CLAIM } = request;
  const values = { ...kind.values, ...confirmationValues(claims) };
  return { ...request, kind: { ...kind, values } };
};

/**
 * Records which claimed jobs really started, for the queue's rate limit. Returns false if the
 * queue's row in the limits table was locked or just updated. The caller must then retry.
 */
export async function confirmStarts(
  executor: Executor,
  tables: TableNames,
  queue: string,
  claims: readonly StartConfirmation[],
): Promise<boolean> {
  const values = { limited: queue, ...confirmationValues(claims) };
  return (await executor.run(CONFIRM_STARTS(tables, values))).length > 0;
}
