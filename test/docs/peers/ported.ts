/** Runs what docs/guide/switching.md advises behind the interface of the other libraries. */
import { sql } from "drizzle-orm";
import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { onTestFinished } from "vitest";
import { z } from "zod";
import type { Fixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import { evaluateDocsBlock } from "../evaluate-block.js";
import { readPage } from "../pages.js";
import {
  inspectTable,
  type Library,
  openDatabase,
  type Post,
  type SqlLibrary,
} from "./libraries.js";

const GUIDE = "docs/guide/switching.md";
const payload = z.custom<Post>();

/** Evaluates the first code span in the last cell of a table's row, as a list of options. */
export function advice(heading: string, row: string, prefix = ""): object {
  const sections = readPage(GUIDE).text.split(/^#+ /m);
  const lines = sections.find((text) => text.startsWith(`${heading}\n`))?.split("\n");
  const cells = lines?.map((line) => line.split(/\s*\|\s*/));
  const cell = cells?.find(([, topic]) => topic?.includes(row))?.at(-2);
  const code = /`([^`]+)`/.exec(cell ?? "")?.[1];
  if (code === undefined) throw new Error(`"${heading}" has no advice for "${row}".`);
  // oxlint-disable-next-line typescript/no-implied-eval -- The manual's own text is what is tested.
  return new Function(`return { ${prefix}${code} };`)();
}

/** Returns the debounce options of the example for pg-boss's `stately` policy, keyed by post. */
export function statelyOptions(extra: object = {}): object {
  const bindings = { z, defineJob: (options: object) => options };
  const printed = evaluateDocsBlock(GUIDE, "syncTeam", "syncTeam.debounce", bindings) as object;
  return { debounce: { ...printed, key: (post: Post) => post.postId, ...extra } };
}

const createPostQueue = (options: object) =>
  createQueue({ jobs: { publish: defineJob({ payload, ...options }) } });

function wrap(fixture: Fixture, queue: ReturnType<typeof createPostQueue>): SqlLibrary {
  const { db } = fixture;
  let schedules = {};
  return {
    ...inspectTable(fixture, "queue_jobs", "available_at", "status = 'queued' and attempts > 0"),
    add: (post, runAt, options) => queue.enqueueNow(db, "publish", post, { runAt, ...options }),
    async work(handler, options) {
      const handlers = defineHandlers(queue, db, {
        publish: ({ payload: post }) =>
          handler(post).catch((error: unknown) => {
            // The examples take no `maxAttempts`, with which the other libraries' job fails for good.
            throw post.postId === "failed" ? new FailJob("Failed for good.") : error;
          }),
      });
      const settings = { pollInterval: { milliseconds: 50 }, ...schedules, ...options };
      const worker = createWorker({ queue, db, handlers, ...settings });
      onTestFinished(async () => void (await worker.stop()));
      await worker.start();
    },
    async schedule(cron, options) {
      const tick = { job: "publish", cron, payload: { postId: "tick", text: "tick" } };
      schedules = { schedules: { tick: { ...tick, ...options } } };
    },
    fixture,
    async backdateSchedule(interval) {
      const handlers = defineHandlers(queue, db, { publish: async () => {} });
      const worker = createWorker({ queue, db, handlers, ...schedules });
      await worker.start();
      const isStored = async () => (await fixture.rows("select from queue_schedules")).length > 0;
      try {
        await waitUntil("the schedule is stored", isStored);
      } finally {
        await worker.stop();
      }
      await fixture.rows(
        `update queue_schedules set last_due_at = now() - interval '${interval}', next_due_at = null`,
      );
    },
  };
}

/** Opens a queue whose job is defined with `options`. */
export const openPorted = async (options: object): Promise<SqlLibrary> =>
  wrap(await openDatabase(), createPostQueue(options));

/** Opens the example for pg-boss's `singleton` policy, keyed by post. */
export async function openSingletonRecipe(overrides: object): Promise<Library> {
  const bindings = {
    z,
    defineJob: (printed: { limitKey: (team: object) => string }) =>
      defineJob({
        ...printed,
        ...overrides,
        payload,
        limitKey: (post) => printed.limitKey({ teamId: post.postId }),
      }),
    createQueue: (printed: { jobs: { importTeam: ReturnType<typeof defineJob> } }) =>
      createQueue({ ...printed, jobs: { publish: printed.jobs.importTeam } }),
  };
  const queue = evaluateDocsBlock(GUIDE, "importTeam", "queue", bindings);
  return wrap(await openDatabase(), queue as ReturnType<typeof createPostQueue>);
}

/** Opens the example for pg-boss's `singletonSeconds`. The result enqueues as if it were `nowMs`. */
export async function openPeriodRecipe() {
  const { db } = await openDatabase();
  return (post: Post, nowMs: number) => {
    const define = (options: object) => defineJob({ ...options, payload: z.unknown() });
    const bindings = { createQueue, Date: { now: () => nowMs }, db, defineJob: define, z };
    const refreshTeam = evaluateDocsBlock(GUIDE, "refreshTeam", "refreshTeam", bindings) as (
      team: object,
    ) => Promise<{ created: boolean }>;
    return refreshTeam({ teamId: post.postId, text: post.text });
  };
}

/** Opens the example for graphile-worker's `jobKey`, with `overrides` added to its definition. */
export async function openJobKeyRecipe(overrides: object): Promise<Library> {
  const fixture = await openDatabase();
  const define = (options: object) => defineJob({ payload, ...options, ...overrides });
  const bindings = { createAdmin, createQueue, db: fixture.db, defineJob: define, sql, z };
  const example = evaluateDocsBlock(GUIDE, "schedulePost", "{ queue, schedulePost }", bindings) as {
    readonly queue: ReturnType<typeof createPostQueue>;
    readonly schedulePost: Library["add"];
  };
  return { ...wrap(fixture, example.queue), add: example.schedulePost };
}
