import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker, type WorkerOptions } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll } from "vitest";
import { z } from "zod";
import { timeLeftMs } from "../../support/current-test.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const payload = z.object({ account: z.string().nullable(), n: z.number() });
const orderingKey = ({ account }: { readonly account: string | null }) => account;
const jobs = defineJobs({
  move: defineJob({ payload, orderingKey, maxAttempts: 3, backoff: () => 150 }),
  note: defineJob({ payload, orderingKey, idempotencyKey: ({ n }) => `note ${n}` }),
});

/** Two jobs that share their ordering keys. */
export const queue = createQueue({ jobs });

type Handlers = WorkerOptions<typeof jobs, Fixture["db"], "move" | "note">["handlers"];
type Payload = z.output<typeof payload>;

export const pause = (ms: number) =>
  new Promise<void>((resolve) => {
    setTimeout(resolve, ms);
  });

/** Creates handlers that record each start, and any overlap of two jobs with the same account. */
export function createRunLog(work: (input: Payload) => Promise<void> = async () => undefined) {
  const started: Payload[] = [];
  const running = new Set<string>();
  const overlaps: Payload[] = [];
  const handle = async ({ payload: input }: { readonly payload: Payload }): Promise<void> => {
    started.push(input);
    const { account } = input;
    if (account !== null && running.has(account)) overlaps.push(input);
    if (account !== null) running.add(account);
    try {
      await work(input);
    } finally {
      if (account !== null) running.delete(account);
    }
  };
  return {
    started,
    overlaps,
    handlers: { move: handle, note: handle },
    startedFor: (account: string) =>
      started.flatMap((each) => (each.account === account ? [each.n] : [])),
  };
}

/** Sets up a test database for these jobs, and clears it after each test. */
export function useOrderingFixture() {
  let fixture: Fixture;
  beforeAll(async () => {
    fixture = await openFixture();
  });
  afterEach(() => fixture.clear());
  afterAll(() => fixture.close());
  return {
    get fixture() {
      return fixture;
    },
    createWorker: (handlers: Handlers, pollIntervalMs = 1_000) =>
      createWorker({
        queue,
        db: fixture.db,
        pollInterval: { milliseconds: pollIntervalMs },
        instrumentation: fixture.spy.listener,
        handlers,
      }),
    waitForListener: () =>
      waitUntil("a worker waits for notifications", async () => {
        const rows = await fixture.rows("select from queue_workers where waiting");
        return rows.length === 1;
      }),
    move: (account: string | null, n: number, options = {}) =>
      fixture.db.transaction((tx) => queue.enqueue(tx, "move", { account, n }, options)),
    /** Returns each job's `blockers` column in id order: 1 if blocked, otherwise 0. */
    blockers: async (): Promise<unknown[]> =>
      (await fixture.rows("select blockers from queue_jobs order by id")).map(
        (row) => row["blockers"],
      ),
    waitForDone: (count: number, timeoutMs = timeLeftMs()) =>
      waitUntil(`${count} jobs are done`, () => fixture.spy.all("job.done").length >= count, {
        timeoutMs,
      }),
  };
}
