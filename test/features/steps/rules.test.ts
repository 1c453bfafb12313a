import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const payload = z.string();
const orderingKey = (user: string): string => user;
const queue = createQueue({
  jobs: defineJobs({
    onboard: defineJob({ payload, orderingKey, result: z.unknown(), maxAttempts: 1 }),
    charge: defineJob({ payload, result: z.string() }),
    index: defineJob({
      payload,
      orderingKey,
      debounce: { delay: { seconds: 0 }, maxDelay: { seconds: 0 } },
    }),
  }),
  messages: { approved: z.string() },
});
type Onboard = HandlerFor<typeof queue, "onboard", Fixture["db"]>;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

async function startWorker(
  onboard: Onboard,
  db: Fixture["db"] = fixture.db,
): Promise<AsyncDisposable> {
  const worker = createWorker({
    queue,
    db,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: { onboard, charge: () => "of the job", index: () => undefined },
  });
  await worker.start();
  return worker;
}

const approve = (user: string, db: Fixture["db"] = fixture.db) =>
  db.transaction((tx) => queue.send(tx, "approved", user, `yes to ${user}`));

interface MisuseCase {
  readonly what: string;
  readonly onboard: Onboard;
  readonly error: object;
  /** The number of stored steps before and after the run. */
  readonly before?: number;
  readonly after?: number;
}

const returnOne = (): number => 1;
const oversizedValue = (): string => "x".repeat(1_048_575);
const errorContaining = (code: string, text: string): object => ({
  code,
  message: expect.stringContaining(text),
});
const tooManyStepsError = { name: "FailJob", message: expect.stringContaining("1000 steps") };
const valueTooLargeError = errorContaining(
  "STEP_MISUSED",
  'step "a" is invalid: is larger than 1048576 bytes',
);

const MISUSE_CASES: readonly MisuseCase[] = [
  {
    what: "a name that is used twice",
    onboard: async ({ step }) => [await step("a", returnOne), await step.commit("a", returnOne)],
    error: errorContaining("STEP_MISUSED", 'Two steps in this run are named "a"'),
    after: 1,
  },
  {
    what: "a second wait for the same key",
    async onboard({ step }) {
      await approve("ada");
      return [await step.waitFor("approved", "ada"), await step.waitFor("approved", "ada")];
    },
    error: errorContaining("STEP_MISUSED", 'Two steps in this run are named "approved <key>"'),
    after: 1,
  },
  {
    what: "a step inside a step",
    onboard: ({ step }) => step("a", () => step("b", returnOne)),
    error: errorContaining("STEP_MISUSED", 'Step "b" was called inside "a"'),
  },
  {
    what: "a wait inside step.commit",
    onboard: ({ step }) => step.commit("a", () => step.sleep("b", { days: 1 })),
    error: errorContaining("STEP_MISUSED", 'Step "b" was called inside "a"'),
  },
  {
    what: "a step inside commit",
    onboard: ({ step, commit }) => commit(() => step("b", returnOne)),
    error: errorContaining("STEP_MISUSED", 'Step "b" was called inside "commit"'),
  },
  {
    what: "a step in parallel with commit",
    onboard: ({ step, commit }) =>
      Promise.all([commit(() => Promise.reject(new Error("No."))), step("b", returnOne)]),
    error: errorContaining("STEP_MISUSED", 'Step "b" was called after commit had begun'),
  },
  {
    what: "a debounced child",
    onboard: ({ step }) => step.job("index", "bob"),
    error: errorContaining("STEP_MISUSED", 'Job "index" is debounced'),
  },
  {
    what: "a child with its parent's ordering key",
    onboard: ({ step }) => step.job("onboard", "ada"),
    error: errorContaining(
      "STEP_MISUSED",
      "has the ordering key of the job that would wait for it",
    ),
  },
  {
    what: "the 1,001st step",
    async onboard({ step }) {
      await step("not counted", () => Promise.reject(new Error("No."))).catch(returnOne);
      return [await step("a", returnOne), await step("b", returnOne)];
    },
    error: tooManyStepsError,
    before: 999,
    after: 1_000,
  },
  {
    what: "the 1,001st step in parallel with the 1,000th",
    async onboard({ step }) {
      const [a, b] = [step("a", returnOne), step("b", returnOne)];
      return [await a, await b];
    },
    error: tooManyStepsError,
    before: 999,
    after: 1_000,
  },
  {
    what: "a step with 10,001 children",
    onboard: ({ step }) =>
      step.jobs(
        "charge",
        Array.from({ length: 10_001 }, () => "ada"),
      ),
    error: errorContaining("STEP_MISUSED", "has 10001 payloads; the maximum is 10000"),
  },
  {
    what: "a step whose children have over 256 MiB of payloads",
    onboard: ({ step }) => step.jobs("charge", Array<string>(270).fill("語".repeat(333_333))),
    error: errorContaining("STEP_MISUSED", "exceed 268435456 bytes in total"),
  },
  {
    what: "a value that is too large",
    onboard: ({ step }) => step("a", oversizedValue),
    error: valueTooLargeError,
  },
  {
    what: "a step.commit value that is too large",
    onboard: ({ step }) =>
      step.commit("a", (tx) => queue.enqueue(tx, "charge", "ada").then(oversizedValue)),
    error: valueTooLargeError,
  },
];

test.each(MISUSE_CASES)(
  "misusing steps fails the job and does not store the offending step: $what",
  async (misuse) => {
    const { onboard, error, before = 0, after = 0 } = misuse;
    const { id } = await queue.enqueueNow(fixture.db, "onboard", "ada");
    await fixture.rows(
      "insert into queue_steps (job_id, kind, name, position, ended_at) select $1, 'step', n, n, now() from generate_series(1, $2) as n",
      [id, before],
    );
    await using _worker = await startWorker(onboard);
    expect(await fixture.spy.next("job.failed")).toMatchObject({ jobId: id, error });
    expect(await fixture.rows("select id from queue_steps where kind <> 'error'")).toHaveLength(
      after,
    );
    expect(await fixture.rows("select id from queue_jobs")).toHaveLength(1);
  },
);

test("a step, a sleep and a child job may share a name", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "onboard", "ada");
  await using _worker = await startWorker(async ({ step }) => {
    const stepValue = await step("charge", () => "of the step");
    await step.sleep("charge", { seconds: 0.01 });
    return [stepValue, await step.job("charge", "ada")];
  });
  await fixture.spy.next("job.done", ({ jobId }) => jobId === id);
  expect((await fixture.job(id))?.result).toEqual(["of the step", "of the job"]);
  expect(await fixture.rows("select id from queue_steps where name = 'charge'")).toHaveLength(3);
});

test("two waits with the same message name but different keys each receive their own message", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "onboard", "ada");
  await using _worker = await startWorker(({ step }) =>
    Promise.all([step.waitFor("approved", "ada"), step.waitFor("approved", "bob")]),
  );
  for (const user of ["bob", "ada"]) {
    await fixture.spy.next("job.waits");
    await approve(user);
  }
  await fixture.spy.next("job.done");
  expect((await fixture.job(id))?.result).toEqual(["yes to ada", "yes to bob"]);
});

test("prunes messages after 30 days, in several batches if needed", async () => {
  await fixture.rows(`
    insert into queue_messages (name, key, value, sent_at)
      select 'approved', 'old', '"yes"', now() - interval '30 days 2 hours' from generate_series(1, 1001);
    insert into queue_messages (name, key, value, sent_at)
      values ('approved', 'young', '"yes"', now() - interval '29 days 22 hours')`);
  // Messages must be pruned even though no job has ever run a step.
  await using _worker = await startWorker(({ step }) => step("a", returnOne));
  await waitUntil("the old messages are deleted", async () => {
    const old = await fixture.rows("select id from queue_messages where key = 'old' limit 1");
    return old.length === 0;
  });
  expect(await fixture.rows("select key from queue_messages")).toEqual([{ key: "young" }]);
});
