import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { z } from "zod";
import { createEventSpy } from "../support/events.js";
import { waitUntil } from "../support/wait-until.js";
import { createReleasedTables, type ReleasedTables, upgradeTables } from "./released-tables.js";
import { currentRelease, importRelease, PREVIOUS_VERSION, type Release } from "./releases.js";

vi.setConfig({ testTimeout: 120_000 });

const previous = await importRelease(PREVIOUS_VERSION);
const LARGE = "x".repeat(2 ** 20 - 2);

let database: ReleasedTables;
beforeEach(async () => {
  database = await createReleasedTables(PREVIOUS_VERSION);
  await upgradeTables(database);
});
afterEach(() => database.drop());

function createApp({ queue: { createQueue, defineJob, failedJob } }: Release) {
  const options = { payload: z.string(), maxAttempts: 1 };
  const jobs = {
    measure: defineJob({ ...options, result: z.number() }),
    echo: defineJob({ ...options, result: z.string() }),
    parent: defineJob(options),
    child: defineJob(options),
    broken: defineJob({ ...options, whenFailed: "followUp" }),
    followUp: defineJob({ payload: failedJob(z.string()), result: z.number() }),
  };
  return createQueue({ jobs });
}

/** Enqueues 1 MiB payloads with today's defaults, and returns each job's error code or result. */
async function runOn(release: Release): Promise<unknown> {
  const { db, pool } = database;
  const names = ["measure", "echo", "parent", "broken"] as const;
  const items = names.map((name) => ({ name, payload: LARGE }));
  await db.transaction((tx) => createApp(currentRelease).enqueueMany(tx, items));
  await using worker = release.worker.createWorker({
    queue: createApp(release),
    db,
    instrumentation: createEventSpy().listener,
    handlers: {
      measure: ({ payload }) => payload.length,
      echo: ({ payload }) => payload,
      parent: async ({ payload, step }) => void (await step.job("child", payload)),
      child: () => undefined,
      broken: () => Promise.reject(Object.assign(new Error("broken"), { code: "BROKEN" })),
      followUp: ({ payload }) => payload.payload?.length ?? 0,
    },
  });
  await worker.start();
  await waitUntil(
    "all jobs have finished",
    async () =>
      (await pool.query("select from queue_jobs where finished_at is null")).rowCount === 0,
  );
  const { rows } = await pool.query(`
    select json_object_agg(name, coalesce(error_history #>> '{0,code}', left(result #>> '{}', 7), status::text)) as outcomes
    from queue_jobs`);
  return rows[0].outcomes;
}

test.each([
  [`a ${PREVIOUS_VERSION} worker`, previous],
  ["a current worker", currentRelease],
])("%s accepts jobs, follow-ups, results and children of 1 MiB", async (_, release) => {
  expect(await runOn(release)).toEqual({
    measure: `${LARGE.length}`,
    broken: "BROKEN",
    followUp: `${LARGE.length}`,
    echo: "xxxxxxx",
    parent: "done",
    child: "done",
  });
});
