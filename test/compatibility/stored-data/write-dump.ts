import { hostname } from "node:os";
import { CREATE_BOOKINGS_SQL } from "../shop.js";
import type { Dump } from "./dump.js";
import { printRows } from "./print-rows.js";
import { takeReadings } from "./readings.js";
import type { Deployment } from "./topic.js";
import { TOPICS } from "./topics.js";

/**
 * Has a release store the rows of every topic in its empty tables, and dumps them.
 *
 * @param enqueueSql The release's output of `drizzle-queue sql --enqueue`.
 */
export async function writeDump(writer: Deployment, enqueueSql: string): Promise<Dump> {
  await writer.pool.query(CREATE_BOOKINGS_SQL);
  await writer.pool.query(enqueueSql);
  const notes: Record<string, unknown> = {};
  // Stored errors would otherwise hold the paths of the machine that wrote them.
  const { stackTraceLimit } = Error;
  Error.stackTraceLimit = 0;
  try {
    for (const topic of TOPICS) notes[topic.title] = await topic.write(writer);
  } finally {
    Error.stackTraceLimit = stackTraceLimit;
  }
  const writtenAt = new Date();
  const readings = await takeReadings(writer, writtenAt.getTime());
  const dump: Dump = {
    sql: await printRows(writer.pool),
    writtenAt: writtenAt.toISOString(),
    notes,
    readings,
  };
  // A worker's id starts with the name of its machine.
  return JSON.parse(JSON.stringify(dump).replaceAll(`${hostname()}:`, "host:"));
}
