/**
 * Sends independent reads as one statement, which saves round trips without a second connection or
 * a driver that pipelines.
 *
 * Invariant: at most one statement is in flight, and none is sent after one has failed, since the
 * caller may by then have ended its transaction.
 */
import { withResolvers } from "../../base/with-resolvers.js";
import type { Executor, Row, Statement, Value } from "../executor.js";
import { withoutJit } from "../transactions/transaction-settings.js";
import { qualifyBuiltIns } from "./qualify.js";
import { labelSql } from "./statement.js";

interface Read {
  readonly statement: Statement;
  readonly resolve: (rows: readonly Row[]) => void;
  readonly reject: (error: unknown) => void;
}

/**
 * How many microtasks a reader gets to ask for its next statement. One that takes longer only waits
 * for the next round trip. A timer would never fire in a test with fake timers.
 */
const MICROTASKS_PER_TURN = 50;

/**
 * Returns an executor for one reading. It joins the statements that wait at the same time, and runs
 * equal ones once, so it must not be used to see a change.
 *
 * Each must be a SELECT whose columns keep their value in JSON. They fail together, so a caller must
 * check an optional grant before it reads that table.
 */
export function joinReads(executor: Executor): Executor {
  const results = new Map<string, Promise<readonly Row[]>>();
  const waiting: Read[] = [];
  let previous: Promise<unknown> = Promise.resolve();
  const sendWaiting = (): void => {
    let reads: readonly Read[] | undefined;
    const sent = previous.then(async () => {
      for (let turn = 0; turn < MICROTASKS_PER_TURN; turn += 1) await Promise.resolve();
      reads = waiting.splice(0);
      const rows = await runJoined(executor, reads);
      for (const [nth, { resolve }] of reads.entries()) resolve(rows[nth] ?? []);
    });
    previous = sent;
    sent.catch((error: unknown) => {
      for (const { reject } of reads ?? waiting.splice(0)) reject(error);
    });
  };
  return {
    async run(statement) {
      const key = JSON.stringify([statement.text, statement.values]);
      if (!results.has(key)) {
        const { promise, resolve, reject } = withResolvers<readonly Row[]>();
        results.set(key, promise);
        if (waiting.push({ statement, resolve, reject }) === 1) sendWaiting();
      }
      return Array.from((await results.get(key)) ?? [], (row) => ({ ...row }));
    },
  };
}

/** The parts are inserted last, because they have been compiled already. */
function joinedSql(parts: string): string {
  const template = withoutJit("PARTS", "nth", "fields").replaceAll(/\s+/g, " ").trim();
  return labelSql("join_reads", qualifyBuiltIns(template)).replace("PARTS", () => parts);
}

async function runJoined(
  executor: Executor,
  reads: readonly Read[],
): Promise<readonly (readonly Row[])[]> {
  if (reads.length === 1 && reads[0]) return [await executor.run(reads[0].statement)];
  const values: Value[] = [];
  const parts = reads.map(({ statement }, nth) => {
    // Skip quoted names and strings, which may contain a dollar sign.
    const text = statement.text.replaceAll(/"[^"]*"|'[^']*'|\$(\d+)/g, (whole, number?: string) =>
      number === undefined ? whole : `$${Number(number) + values.length}`,
    );
    values.push(...statement.values);
    // "offset 0" has each read planned as if it were alone.
    return `select '${nth}'::text, pg_catalog.to_json(joined_row)::text from (select * from (${text}) as part offset 0) as joined_row`;
  });
  const text = joinedSql(parts.join(" union all "));
  // Its text varies, so an executor that prepares statements by name cannot run it.
  const rows = await executor.run({ name: "drizzle_queue_join_reads", text, values });
  const byRead = reads.map((): Row[] => []);
  for (const { nth, fields } of rows) byRead[Number(nth)]?.push(JSON.parse(String(fields)));
  return byRead;
}
