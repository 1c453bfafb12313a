/** No input ends a process with a heap of 256 MB. `--payload` has payload-size.heavy.test.ts. */
import { spawnSync } from "node:child_process";
import { readFileSync, rmSync } from "node:fs";
import process from "node:process";
import { afterAll, expect, test } from "vitest";
import { createAppFolder, installOwnPackage, writeAppFiles } from "../support/app-folder.js";
import { openFixture } from "../support/fixture.js";

const fixture = await openFixture();
const folder = createAppFolder(["drizzle-orm", "zod", "croner", "pg"]);
await installOwnPackage(folder);
writeAppFiles(folder, { "app.mjs": readFileSync(new URL("small-heap-app.mjs", import.meta.url)) });
await fixture.rows(`
  insert into queue_jobs (queue, name, payload, status, outcome, finished_at) values
    ('default', 'a', '{}', 'queued', null, null), ('default', 'a', '{}', 'failed', 'failed', now())`);
afterAll(async () => {
  rmSync(folder, { recursive: true });
  await fixture.close();
});

async function countRows(): Promise<number> {
  const tables = ["queue_jobs", "queue_messages", "queue_user_schedules"];
  const counts = tables.map((table) => `(select count(*) from ${table})`).join(" + ");
  return Number((await fixture.rows<{ sum: string }>(`select ${counts} as sum`))[0]?.sum);
}

test.each([
  { door: "calls", cases: 30, added: 3, refusal: /^INVALID_PAYLOAD: .*(larger than|deeper than)/ },
  { door: "filters", cases: 42, added: 0, refusal: /^INVALID_OPTION: .*(payload|where|tags)/ },
  { door: "kit", cases: 12, added: 0, refusal: /^INVALID_PAYLOAD: .*(larger than|deeper than)/ },
  { door: "forms", cases: 11, added: 1, refusal: /^400: .*Store the data elsewhere/ },
  { door: "batches", cases: 4, added: 40, refusal: /^(INVALID_PAYLOAD|STEP_MISUSED): .*Split/ },
])("$door refuse what is too large, and store only what fits", async (expected) => {
  const before = await countRows();
  const args = ["--max-old-space-size=256", "app.mjs", expected.door, fixture.url];
  const child = spawnSync(process.execPath, args, { cwd: folder, encoding: "utf8" });
  expect(child.status, child.stdout + child.stderr).toBe(0);
  const lines = child.stdout.trim().split("\n");
  expect(lines).toHaveLength(expected.cases);
  for (const [name, outcome] of lines.map((line) => JSON.parse(line) as [string, string]))
    expect(outcome, name).toMatch(name.endsWith("that fit") ? /^accepted$/ : expected.refusal);
  expect((await countRows()) - before).toBe(expected.added);
});
