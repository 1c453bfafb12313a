/** Passes large values through one door of the queue, and prints what became of each. */
import process from "node:process";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { runBatch, runHandler } from "drizzle-queue/testing";
import pg from "pg";
import { z } from "zod";

const [door, url] = process.argv.slice(2);
const pool = new pg.Pool({ connectionString: url });
const db = drizzle({ client: pool });
const payload = z.unknown();
const queue = createQueue({
  jobs: { a: defineJob({ payload }) },
  messages: { m: payload },
  context: { schema: z.unknown(), tenant: false },
});
const admin = createAdmin({ queue });

const list = (length, create) => Array.from({ length }, (_, index) => create(index));
const repeat = (length, value) => list(length, () => value);
const inTransaction = (method, ...args) => db.transaction((tx) => queue[method](tx, ...args));

async function report(name, call) {
  const outcome = await call().then(
    () => "accepted",
    (error) => `${error.code}: ${error.message.slice(0, 300)}`,
  );
  process.stdout.write(`${JSON.stringify([name, outcome])}\n`);
}

const VALUES = {
  numbers: () => repeat(6_000_000, 0.123456789012345),
  strings: () => repeat(1_000, "x".repeat(1_000_000)),
  keys: () => repeat(1_000, { ["k".repeat(1_000_000)]: 1 }),
  records: () => list(2_000_000, (id) => ({ id })),
  levels: () => list(1_000_000, () => 0).reduce((inner) => [inner], []),
  "numbers that fit": () => repeat(524_000, 1),
};

const CALLS = {
  enqueue: (value) => inTransaction("enqueue", "a", value),
  send: (value) => inTransaction("send", "m", "key", value),
  schedule: (value) => inTransaction("schedule", "a", value, { key: "key", cron: "0 0 * * *" }),
  updateJob: (value) => admin.updateJob(db, 1, { payload: value }),
  requeue: (value) => admin.requeue(db, 2, { payload: value }),
};

const kit = { queue, name: "a", handlers: { a: { batch: { max: 2 }, run() {} } } };
const KIT_CALLS = {
  runHandler: (value) => runHandler({ ...kit, payload: value }),
  runBatch: (value) => runBatch({ ...kit, payloads: [value] }),
};

/** Each of these is nearly as large as a form may be. A "~" stands for a space. */
const TEXTS = {
  numbers: () => `[${"1,".repeat(1_800_000)}1]`,
  "long numbers": () => `[${`0.${"7".repeat(1_000)},`.repeat(7_000)}1]`,
  strings: () => `[${'"",'.repeat(800_000)}1]`,
  keys: () => `{${list(380_000, (index) => `"${index}":1`).join()}}`,
  levels: () => "[".repeat(500_000) + "]".repeat(500_000),
  spaces: () => `"${"~".repeat(7_000_000)}"`,
};

const dashboard = createDashboard({
  queue,
  db,
  basePath: "/queue",
  authorize: () => true,
  showPayloads: true,
  allow: ["enqueue", "send", "edit-payload"],
});

async function post(path, field, text) {
  // A browser sends a space as "+". Replacing it in a string would itself exhaust the heap.
  const value = Buffer.from(encodeURIComponent(text)).map((byte) => (byte === 0x7e ? 0x2b : byte));
  const body = Buffer.concat([Buffer.from(`${field}=`), value, Buffer.from("&payload=&context=")]);
  const init = { method: "POST", headers: { "sec-fetch-site": "same-origin" }, body };
  const response = await dashboard(new Request(`https://app.example/queue/${path}`, init));
  if (response.status === 303) return;
  const [, message] = /role="alert">(.*?)<\/p>/s.exec(await response.text()) ?? [];
  throw Object.assign(new Error(message), { code: response.status });
}

const FORMS = {
  "enqueue form": ["enqueue?name=a", "payload"],
  "context field": ["enqueue?name=a", "context"],
  "send form": ["send?job=1&message=m&key=key", "value"],
  "edit form": ["edit-payload?job=1&name=a&waiting=1", "payload"],
};

const enqueueMany = (length, create, options) => () =>
  inTransaction(
    "enqueueMany",
    list(length, (id) => ({ name: "a", payload: create(id), options })),
  );

const DOORS = {
  async kit() {
    for (const [method, call] of Object.entries(KIT_CALLS))
      for (const [name, create] of Object.entries(VALUES))
        await report(`${method}: ${name}`, () => call(create()));
  },
  async calls() {
    for (const [shape, create] of Object.entries(VALUES)) {
      const value = create();
      for (const [name, call] of Object.entries(CALLS))
        await report(`${name}, ${shape}`, () => call(value));
    }
  },
  async filters() {
    const { "numbers that fit": _, ...large } = VALUES;
    const shapes = { ...large, "typed array": () => new Float64Array(3_000_000) };
    for (const [shape, create] of Object.entries(shapes)) {
      const value = create();
      const tags = { kind: "a" };
      for (const name of ["listJobs", "listJobIds"])
        await report(`${name}, ${shape}`, () =>
          admin[name](db, { status: "failed", payload: value }),
        );
      for (const name of ["findJobs", "countTaggedJobs", "cancelMany"])
        await report(`${name}, ${shape}`, () => admin[name](db, { tags, payload: value }));
      await report(`where, ${shape}`, () => admin.findJobs(db, { tags, where: value }));
      await report(`tag, ${shape}`, () => admin.findJobs(db, { tags: { kind: value } }));
    }
  },
  async forms() {
    for (const [shape, create] of Object.entries(TEXTS))
      await report(`enqueue form, ${shape}`, () => post(...FORMS["enqueue form"], create()));
    for (const name of ["context field", "send form", "edit form"])
      await report(`${name}, numbers`, () => post(...FORMS[name], TEXTS.numbers()));
    for (const name of ["enqueue form", "edit form"])
      await report(`${name}, numbers that fit`, () =>
        post(...FORMS[name], `[${"1,~".repeat(524_000)}1]`),
      );
  },
  async batches() {
    const small = (id) => ({ id, email: "somebody@example.com" });
    const large = (id) => `${id}`.padEnd(1_048_000, "x");
    await report("many small jobs", enqueueMany(900_000, small));
    await report("few large jobs", enqueueMany(41, large));
    await report("large jobs that fit", enqueueMany(40, large));
    const payloads = repeat(1_000, large(0));
    const handler = ({ step }) => step.jobs("a", payloads);
    await report("step.jobs", async () => {
      const { error } = await runHandler({ queue, db, handlers: { a: handler }, name: "a" });
      if (error) throw error;
    });
  },
};

await DOORS[door]();
await pool.end();
