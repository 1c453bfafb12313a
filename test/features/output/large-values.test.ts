import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import type { LogLine } from "../../../src/define/output.js";
import { stringifyBounded } from "../../../src/features/output/bounded-json.js";
import { LogBuffer } from "../../../src/features/output/log-lines.js";
import { serializeError } from "../../../src/features/steps/errors/serialize.js";
import { openFixture } from "../../support/fixture.js";

function logFields(fields: unknown): LogLine["fields"] {
  const lines: LogLine[] = [];
  new LogBuffer((line) => lines.push(line)).add(
    { level: "info", attempt: 1 },
    ["x", fields],
    false,
  );
  return lines[0]?.fields;
}

test.each([
  ["Uint8Array", () => new Uint8Array(80_000)],
  ["Buffer", () => Buffer.alloc(80_000)],
  ["Float64Array", () => new Float64Array(10_000)],
])("a large %s is logged as its size, and is not copied with an error", (name, create) => {
  const file = `(${name} of 80000 bytes)`;
  expect(logFields({ file: create(), id: 7 })).toEqual({ file, id: 7 });
  expect(logFields(create())).toEqual({ text: `"${file}"` });
  expect(serializeError(create(), {})).not.toHaveProperty("fields.0");
});

test.each<[string, (items: object[]) => unknown]>([
  ["an array", (items) => items],
  ["a Set", (items) => new Set(items)],
  ["a Map", (items) => new Map(items.entries())],
  ["an object", (items) => Object.fromEntries(items.entries())],
  ["what follows a long string", (items) => ["x".repeat(10_000), items]],
])("the log reads only the start of %s", (_, wrap) => {
  const toJSON = vi.fn<() => number>();
  const items = [...Array.from({ length: 5_000 }, () => ({})), { toJSON }];
  expect(logFields({ list: wrap(items) })?.["text"]).toHaveLength(4_000);
  expect(toJSON).not.toHaveBeenCalled();
});

test.each<[unknown]>([
  ["text"],
  [[1, [2, [3]], "", null, undefined, Number.NaN, {}, () => 1]],
  [{ at: new Date(0), none: undefined, map: new Map(), boxed: Object(1) }],
  [{ buffer: Buffer.alloc(20), bytes: new Uint8Array(5) }],
  [JSON.parse('{"__proto__":1}')],
])("a value that just fits is serialized as by JSON.stringify: %j", (value) => {
  const text = JSON.stringify(value);
  expect(stringifyBounded(value, text.length)).toEqual({ text, isCut: false });
});

test("a chunk that exceeds the limit truncates the output without being serialized", async () => {
  const { db, spy, close } = await openFixture();
  onTestFinished(close);
  const jobs = { tell: defineJob({ payload: z.void(), output: z.unknown() }) };
  const queue = createQueue({ jobs, instrumentation: spy.listener });
  const toJSON = vi.fn<() => number>();
  const file = Object.assign(Buffer.alloc(10_000_000), { toJSON });
  const { id } = await queue.enqueueNow(db, "tell", undefined);
  await using worker = createWorker({
    queue,
    db,
    handlers: {
      tell({ output }) {
        for (const chunk of ["before", { file }, "after"]) output.write(chunk);
      },
    },
  });
  await worker.start();
  await spy.next("job.done");
  expect(await createAdmin({ queue }).readOutput(db, id)).toMatchObject({ chunks: ["before"] });
  expect(toJSON).not.toHaveBeenCalled();
});
