import { drizzle } from "drizzle-orm/node-postgres";
import { combine, createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { runHandler } from "drizzle-queue/testing";
import { createWorker, defineWorker, handlersFor } from "drizzle-queue/worker";
import pg from "pg";
import { expect, inject, test } from "vitest";
import { z } from "zod";

const job = defineJob({ payload: z.void(), result: z.string() });
const queue = createQueue({
  jobs: { greet: job, part: job },
  context: { schema: z.string(), tenant: false },
});
const db = drizzle(new pg.Pool({ connectionString: inject("databaseUrl") })); // nothing connects
const setup = defineWorker({ queue, db, around: (_, run) => run({ word: "Hello" }) });
const greetings = handlersFor(setup, { greet: ({ word, context }) => `${word} ${context}` });
const invalidOptionError = (part: string) =>
  expect.objectContaining({ code: "INVALID_OPTION", message: expect.stringContaining(part) });

test("a test can replace the dependencies that defineWorker passes to handlers", async () => {
  const run = { handlers: greetings, name: "greet", payload: undefined, context: "Ada" } as const;
  expect(await runHandler({ ...setup, ...run })).toMatchObject({ result: "Hello Ada" });
  expect(
    await runHandler({ ...setup, ...run, around: (_, next) => next({ word: "Hi" }) }),
  ).toMatchObject({ result: "Hi Ada" });
});

test("createWorker accepts combined handlers, and throws if a job has no handler", () => {
  const partings = handlersFor(setup, { part: () => "Bye" });
  expect(createWorker({ ...setup, handlers: combine(greetings, partings) }).id).toBeTypeOf(
    "string",
  );
  expect(() => createWorker({ ...setup, handlers: greetings as never })).toThrow(
    invalidOptionError('job "part" needs a function'),
  );
});

test("createWorker and createDrain throw if handlers require a beforeCommit hook that is missing", () => {
  const bare = {
    queue: createQueue({ jobs: { greet: job, part: defineJob({ payload: z.void() }) } }),
    db,
  };
  const guarded = defineWorker({ ...bare, beforeCommit: (tx) => tx.execute("select 1") });
  const handlers = combine(
    handlersFor(guarded, { greet: () => "Hello" }),
    handlersFor(guarded, { part: { batch: { max: 2 }, run: () => {} } }),
  );
  expect(createWorker({ ...guarded, handlers }).id).toBeTypeOf("string");
  expect(() => createWorker({ ...bare, handlers, only: ["part"] })).toThrow(
    invalidOptionError('job "part" requires its setup\'s beforeCommit hook'),
  );
  expect(() => createDrain({ ...bare, handlers, maxDuration: { seconds: 20 } })).toThrow(
    invalidOptionError('job "greet" requires its setup\'s beforeCommit hook'),
  );
});

test("rejects a misspelt hook, a handler for an unknown job, and a queue passed to handlersFor", () => {
  expect(() => defineWorker({ queue, db, beforecommit: () => 0 } as never)).toThrow(
    invalidOptionError('defineWorker(): unknown option "beforecommit"'),
  );
  expect(() => handlersFor(setup, { great: () => "" } as never)).toThrow(
    invalidOptionError('"great" is not a defined job'),
  );
  expect(() => handlersFor(queue as never, {})).toThrow(
    invalidOptionError("created by defineWorker()"),
  );
});
