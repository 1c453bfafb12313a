/** Runs the examples of docs/guide/switching.md as printed, and again without what the page advises. */
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker, defineHandlers, type Worker } from "drizzle-queue/worker";
import { transformSync } from "esbuild";
import {
  afterAll,
  beforeAll,
  beforeEach,
  describe,
  expect,
  onTestFinished,
  test,
  vi,
} from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";
import { codeBlocks, isPeerExample, readPage } from "./pages.js";

const anyJob = defineJob({ payload: z.custom<object>() });
const appQueue = createQueue({
  jobs: defineJobs({
    report: anyJob,
    welcome: anyJob,
    encode: anyJob,
  }),
});

/** The variables that the examples declare. Each example has only some of them. */
interface Example {
  readonly queue: typeof appQueue;
  readonly handlers: object;
  readonly forward: (job: object) => Promise<{ readonly created: boolean }>;
}

let fixture: Fixture;

beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

function findExample(marker: string): string {
  const block = codeBlocks(readPage("docs/guide/switching.md")).find(
    (each) => !isPeerExample(each) && each.code.includes(marker),
  );
  if (block === undefined) throw new Error(`No example contains ${marker}.`);
  return block.code;
}

/** Runs an example with the library and `app` in scope, and returns its top-level constants. */
function run(source: string, app: object = {}): Promise<Example> {
  const library = { createQueue, defineHandlers, defineJob, defineJobs, z };
  const bindings = { ...library, db: fixture.db, ...app };
  const plain = source.replaceAll(/^export /gm, "");
  const names = plain.match(/(?<=^const )\w+/gm) ?? [];
  const { code } = transformSync(plain, { loader: "ts" });
  const body = `return (async () => { ${code}; return { ${names.join()} }; })();`;
  // oxlint-disable-next-line typescript/no-implied-eval -- The manual's own text is what is tested.
  return new Function(...Object.keys(bindings), body)(...Object.values(bindings));
}

const drain = (queue: object, handlers: object): ReturnType<typeof drainJobs> =>
  drainJobs({
    queue,
    handlers,
    db: fixture.db,
    runsScheduled: true,
    timeout: { seconds: 20 },
  } as Parameters<typeof drainJobs>[0]);

test("z.custom delivers an untyped Date as a string, and accepts any JSON up to 1 MiB", async () => {
  const queue = createQueue({ jobs: { report: anyJob } });
  const report = vi.fn<(context: { payload: unknown }) => void>();
  const enqueue = (value: unknown) => queue.enqueueNow(fixture.db, "report", { value });
  await enqueue(new Date(0));
  await drain(queue, { report });

  expect(report.mock.lastCall?.[0].payload).toEqual({ value: "1970-01-01T00:00:00.000Z" });
  await expect(enqueue("x".repeat(2 ** 20))).rejects.toThrow("maxPayloadBytes");
  expect((await enqueue("x".repeat(1_000_000))).created).toBe(true);
});

describe("the BullMQ example", () => {
  const source = findExample("transcode");

  /** Starts the example's worker with handlers that block, and a default timeout of 100 ms. */
  async function start(code: string) {
    const database = await openFixture();
    const gate = createGate();
    const mail = vi.fn<() => Promise<void>>(() => gate.opened);
    const transcode = vi.fn<() => Promise<void>>(() => gate.opened);
    let worker: Worker | undefined;
    onTestFinished(async () => {
      gate.open();
      await worker?.stop();
      await database.close();
    });
    const defaults = { timeout: { milliseconds: 100 }, backoff: { milliseconds: 1 } };
    const { queue } = await run(code, {
      db: database.db,
      mail,
      transcode,
      defineJob: (options: { payload: z.ZodType<object> }) =>
        defineJob({ ...defaults, ...options }),
      createWorker: (options: Parameters<typeof createWorker>[0]) => {
        worker = createWorker({ ...options, instrumentation: database.spy.listener });
        return worker;
      },
    });
    await worker?.start();
    const enqueue = (name: "welcome" | "encode", length: number) =>
      database.db.transaction((tx) =>
        queue.enqueueMany(
          tx,
          Array.from({ length }, () => ({ name, payload: {} })),
        ),
      );
    return { database, mail, transcode, enqueue };
  }

  test("runs 20 emails beside one video, on at most three connections", async () => {
    const { database, mail, transcode, enqueue } = await start(source);
    await enqueue("encode", 5);
    await waitUntil("a video runs", () => transcode.mock.calls.length > 0);
    await enqueue("welcome", 25);
    await waitUntil("20 emails run", () => mail.mock.calls.length >= 20);

    const connections = await database.rows(
      "select from pg_stat_activity where datname = current_database() and application_name like 'drizzle-queue%'",
    );
    expect([1, 2, 3]).toContain(connections.length);
    expect(transcode).toHaveBeenCalledOnce();
    expect(mail).toHaveBeenCalledTimes(20);
  });

  test("a slow handler times out and overlaps its retry only without the ported settings", async () => {
    const documented = await start(source);
    await documented.enqueue("welcome", 1);
    await waitUntil("the email runs", () => documented.mail.mock.calls.length > 0);

    // This job starts later, so its retry shows that the first has outlived the default timeout.
    const naive = await start(source.replaceAll("...likeBullMQ, ", ""));
    await naive.enqueue("welcome", 1);
    await waitUntil("two attempts overlap", () => naive.mail.mock.calls.length >= 2);

    expect(documented.mail).toHaveBeenCalledOnce();
    expect(await documented.database.rows("select status from queue_jobs")).toEqual([
      { status: "running" },
    ]);
  });
});

test("a forwarded job runs once, even if the old system redelivers it after it is done", async () => {
  const queue = createQueue({ jobs: defineJobs({ report: anyJob }) });
  const { forward } = await run(findExample("forward"), { queue });
  const job = { id: "1", data: { reportId: "a" } };
  await forward(job);
  await forward(job);

  expect((await drain(queue, { report: () => {} })).done).toHaveLength(1);

  expect((await forward(job)).created).toBe(false);
  expect((await forward({ ...job, id: "2" })).created).toBe(true);
});
