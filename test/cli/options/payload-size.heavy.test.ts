/** The size of a `--payload` file, in a process with a small heap. */
import { spawnSync } from "node:child_process";
import { rmSync } from "node:fs";
import process from "node:process";
import { afterAll, expect, test } from "vitest";
import { createAppFolder, installOwnPackage, writeAppFiles } from "../../support/app-folder.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
const folder = createAppFolder(["drizzle-orm", "zod", "croner", "pg", "esbuild"]);
await installOwnPackage(folder);
await fixture.rows("insert into queue_jobs (queue, name, payload) values ('default', 'a', '{}')");
afterAll(async () => {
  rmSync(folder, { recursive: true });
  await fixture.close();
});

const SLOW = { timeout: 120_000 };

function update(
  file: string | Buffer,
  maxPayloadBytes: number,
  { isPiped = false, verb = "update" } = {},
) {
  writeAppFiles(folder, {
    "payload.json": file,
    "app.mjs": `import { createQueue, defineJob } from "drizzle-queue"; import { z } from "zod";
      export const queue = createQueue({ jobs: { a: defineJob({ payload: z.unknown() }) }, maxPayloadBytes: ${maxPayloadBytes} });`,
  });
  const command = [
    process.execPath,
    "--max-old-space-size=128",
    "node_modules/drizzle-queue/dist/cli/main.js",
    ...`${verb} 1 --app app.mjs --url ${fixture.url} --payload`.split(" "),
    isPiped ? "@/dev/stdin" : "@payload.json",
  ];
  const [program = "", ...args] = isPiped
    ? ["sh", "-c", 'cat payload.json | "$@"', "sh", ...command]
    : command;
  return spawnSync(program, args, { cwd: folder, encoding: "utf8" });
}

const TOO_LARGE = { status: 2, stderr: expect.stringContaining("exceeds maxPayloadBytes") };
const records = (): string => `[${'{"a":"b"},'.repeat(6_000_000)}0]`;

test.each([
  ["records", records, 1_048_576],
  ["records, with the highest limit", records, 33_554_432],
  ["spaces in a string", () => `"\\"${" ".repeat(60_000_000)}"`, 1_048_576],
  ["embeddings", () => `[${"0.123456789012345,".repeat(1_000_000)}0]`, 1_048_576],
  ["one number", () => `0.${"7".repeat(60_000_000)}`, 1_048_576],
  ["UTF-16", () => Buffer.from(`\uFEFF${records()}`, "utf16le"), 1_048_576],
])("refuses a large file of %s", SLOW, (_, create, maxBytes) => {
  expect(update(create(), maxBytes)).toMatchObject(TOO_LARGE);
});

test.each([
  ["levels", () => "[".repeat(500_000) + "]".repeat(500_000), "nested deeper than 100 levels"],
  ["zeros", () => `1.${"0".repeat(100_000_000)}`, "Remove its padding"],
])("requeue refuses a large file of %s", SLOW, (_, create, reason) => {
  const refusal = { status: 2, stderr: expect.stringContaining(reason) };
  expect(update(create(), 1_048_576, { verb: "requeue" })).toMatchObject(refusal);
});

test("accepts more indentation than the heap could hold", SLOW, async () => {
  expect(update(`[1,${" ".repeat(140_000_000)}"  "]`, 1_048_576)).toMatchObject({ status: 0 });
  expect(await fixture.rows("select payload from queue_jobs")).toEqual([{ payload: [1, "  "] }]);
});

test.skipIf(process.platform === "win32")("refuses a large payload from a pipe", SLOW, () => {
  expect(update(records(), 1_048_576, { isPiped: true })).toMatchObject(TOO_LARGE);
});

test("accepts a payload at the limit, however it is spelled", SLOW, async () => {
  const payload = [1, "a".repeat(99_990), "\\"];
  const text = `[${" \r\n\t".repeat(1_000_000)}1.${"0".repeat(200_000)},"${"\\u0061".repeat(99_990)}","\\\\"]`;
  const file = Buffer.from(`\uFEFF${text}`, "utf16le");
  expect(update(file, JSON.stringify(payload).length)).toMatchObject({ status: 0 });
  expect(await fixture.rows("select payload from queue_jobs")).toEqual([{ payload }]);
});
