/** The comments that name our statements, as they reach the server. */
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import {
  createMessageParser,
  extractSentSql,
  type MessageParser,
} from "../../../tools/crash/proxy/frames.js";
import { runInProcess } from "../../cli/in-process.js";
import { DRIVERS } from "../../support/drivers.js";
import { openFixture } from "../../support/fixture.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** Transaction control, and the query with which postgres.js learns the array types. */
const UNLABELLED = /^(begin[a-z ]*|commit|rollback)$|^\s*select b\.oid, b\.typarray/i;

async function recordTraffic() {
  const proxy = await createTcpProxy(fixture.url);
  onTestFinished(() => proxy.close());
  const parsers = new Map<number, MessageParser>();
  const labels = new Set<string>();
  const unlabelled = new Set<string>();
  proxy.intercept((chunk, direction, { id }) => {
    if (direction === "toClient") return "pass";
    const parser = parsers.get(id) ?? createMessageParser(true);
    parsers.set(id, parser);
    for (const sql of parser.push(chunk).flatMap((message) => extractSentSql(message) ?? [])) {
      const label = /^\/\* drizzle-queue:([a-z_]{1,32}) \*\/ \w/.exec(sql)?.[1];
      if (label === undefined && !UNLABELLED.test(sql)) unlabelled.add(sql);
      // Reads that are sent as one statement keep their own names inside it.
      for (const each of sql.match(/(?<=\/\* drizzle-queue:)\w+/g) ?? []) labels.add(each);
    }
    return "pass";
  });
  return { url: proxy.url, labels, unlabelled };
}

test.for(
  DRIVERS.flatMap((each) => [false, true].map((throughPooler) => ({ ...each, throughPooler }))),
)(
  "an app on $driver names its statements (throughPooler: $throughPooler)",
  async ({ open, throughPooler }) => {
    const { url, labels, unlabelled } = await recordTraffic();
    const { db, close } = open(url);
    onTestFinished(close);
    const queue = createQueue({ jobs: { work: defineJob({ payload: z.null() }) } });
    const job = await queue.enqueueNow(db, "work", null, { idempotencyKey: "a" });
    await using worker = createWorker({
      queue,
      db,
      throughPooler,
      isolationLevel: "serializable",
      handlers: { work: ({ commit }) => commit(() => {}) },
    });
    await worker.start();
    await queue.waitForJob(db, job);
    await worker.stop();
    expect([...unlabelled]).toEqual([]);
    expect([...labels]).toEqual(
      expect.arrayContaining(["enqueue", "scan", "guard", "look_at_jobs"]),
    );
  },
);

test("the command line names its statements", async () => {
  const { url, labels, unlabelled } = await recordTraffic();
  await runInProcess(["doctor"], `${url}?sslmode=disable`);
  expect([...unlabelled]).toEqual([]);
  expect(labels).toContain("check_sequence");
});
