/** Text that a database outside UTF-8 refuses must not change a job's outcome. */
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { createQueue, defineJob, failedJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { createTextEscaper } from "../../../src/db/encoding.js";
import { createEventSpy } from "../../support/events.js";
import { openFixture } from "../../support/fixture.js";
import { quickSingleAttempts } from "../../support/longest-run.js";
import { migrationsFolder } from "../../support/migrations.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

async function openDatabase(encoding: string) {
  const name = `${fixture.name}_${encoding.toLowerCase()}`;
  await fixture.rows(
    `create database ${name} template template0 encoding '${encoding}' locale 'C'`,
  );
  const db = drizzle(fixture.url.replace(fixture.name, name));
  onTestFinished(async () => {
    await db.$client.end();
    await fixture.rows(`drop database ${name}`);
  });
  await migrate(db, { migrationsFolder });
  return db;
}

const TEXT = "café → 😀";
const ESCAPED = String.raw`caf\u00e9 \u2192 \ud83d\ude00`;
const job = defineJob({ payload: z.string(), backoff: { milliseconds: 1 } });
const queue = createQueue({
  jobs: {
    retries: job,
    reports: job,
    commits: job,
    batched: job,
    stepRetries: job,
    streams: defineJob({ payload: z.string(), output: z.string() }),
    fails: defineJob({ payload: z.string(), maxAttempts: 1, whenFailed: "alarm" }),
    alarm: defineJob({ payload: failedJob(z.string()) }),
  },
});

test.for(["worker", "drain"])("on WIN1252, a %s writes each outcome", async (runner) => {
  const db = await openDatabase("WIN1252");
  const spy = createEventSpy();
  const alarms: unknown[] = [];
  let stepTries = 0;
  const handlers = defineHandlers(queue, {
    retries({ job }) {
      if (job.attempt === 1) throw new Error(TEXT, { cause: new Error(TEXT) });
    },
    reports: ({ progress }) => progress({ done: 1, note: TEXT }),
    async commits({ progress, commit }) {
      progress({ note: TEXT });
      await commit(async () => undefined);
    },
    batched: {
      batch: { max: 2 },
      async run({ jobs, commit }) {
        for (const each of jobs) each.progress({ note: TEXT });
        await commit(async () => undefined);
      },
    },
    stepRetries: ({ step }) =>
      step(
        "call",
        () => {
          if (stepTries++ === 0) throw new Error(TEXT);
        },
        { maxAttempts: 2, backoff: { milliseconds: 1 } },
      ),
    streams({ log, output }) {
      log.info(TEXT);
      output.write("chunk");
    },
    fails() {
      throw new Error(TEXT);
    },
    alarm: ({ payload }) => void alarms.push([payload.payload, payload.error.message]),
  });
  const names = Object.keys(queue.jobs).filter((name) => name !== "alarm") as "retries"[];
  for (const name of names) await queue.enqueueNow(db, name, "café");
  const options = { queue, db, handlers, instrumentation: spy.listener };
  await using worker = createWorker(options);
  if (runner === "worker") await worker.start();
  else
    await createDrain({
      ...options,
      longestRun: quickSingleAttempts(queue),
      maxDuration: { minutes: 1 },
    }).now();
  await expect.poll(() => spy.all("job.done").length, { timeout: 20_000 }).toBe(7);

  const { rows } = await db.$client.query(
    "select name, status, attempts, last_error, progress ->> 'note' as note from queue_jobs order by id",
  );
  const done = { status: "done", attempts: 1, last_error: null };
  expect(rows).toMatchObject([
    { name: "retries", status: "done", attempts: 2, last_error: `Error: ${ESCAPED}` },
    { name: "reports", ...done, note: ESCAPED },
    { name: "commits", ...done, note: ESCAPED },
    { name: "batched", ...done, note: ESCAPED },
    { name: "stepRetries", ...done },
    { name: "streams", ...done },
    { name: "fails", status: "failed", last_error: `Error: ${ESCAPED}` },
    { name: "alarm", ...done },
  ]);
  expect(alarms).toEqual([["café", ESCAPED]]);
  expect(await createAdmin({ queue }).readOutput(db, 6)).toMatchObject({
    log: [{ message: ESCAPED }],
  });
  expect(spy.all("statement.errored")).toEqual([]);
});

test.for([
  "WIN1252",
  "WIN874",
  "WIN1251",
  "WIN1250",
  "WIN1253",
  "WIN1254",
  "WIN1255",
  "WIN1256",
  "WIN1257",
  "WIN1258",
  "LATIN1",
  "LATIN2",
  "LATIN3",
  "LATIN4",
  "LATIN5",
  "LATIN6",
  "LATIN7",
  "LATIN8",
  "LATIN9",
  "LATIN10",
  "WIN866",
  "ISO_8859_6",
  "ISO_8859_7",
  "ISO_8859_8",
  "KOI8R",
  "ISO_8859_5",
  "EUC_JP",
  "EUC_KR",
  "EUC_CN",
  "EUC_TW",
  "EUC_JIS_2004",
])("%s accepts every character, once it is escaped", async (encoding) => {
  const all = Array.from({ length: 0xffff }, (_, nth) => String.fromCharCode(nth + 1)).join("");
  const text = createTextEscaper(encoding).text(all);
  const stored = "select convert_from(convert_to($1, $2), $2) as text";
  expect(await fixture.rows(stored, [text, encoding])).toEqual([{ text }]);
});
