import { createQueue, defineJob } from "drizzle-queue";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { insertJobsSql } from "../../admin/fixture.js";
import { openFixture } from "../../support/fixture.js";
import { type CommandResult, runCommand } from "../command-line.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const run = (line: string, typed?: string): Promise<CommandResult> =>
  runCommand(line.split(" "), { databaseUrl: fixture.url, typed });

test("delete takes ids, or a filter with confirmation", { timeout: 120_000 }, async () => {
  await fixture.rows(insertJobsSql("queued"), [1]);
  await fixture.rows(insertJobsSql("failed"), [3]);
  const { code, output } = await run("delete 1 2 --json");
  expect([code, JSON.parse(output)]).toEqual([
    1,
    {
      jobs: [
        { id: 1, answer: "unfinished" },
        { id: 2, answer: "deleted" },
      ],
      remarks: ["No idempotency key stays in use."],
    },
  ]);
  expect(await run("delete --status failed")).toMatchObject({
    code: 2,
    errors: expect.stringContaining("--yes"),
  });
  expect(await run("delete --status failed", "y\n")).toMatchObject({
    code: 0,
    errors: expect.stringContaining("delete 2 jobs?"),
  });
  expect(await fixture.rows("select status from queue_jobs")).toEqual([{ status: "queued" }]);
});

test("delete and job say what became of the key", { timeout: 120_000 }, async () => {
  const [job] = await fixture.rows(insertJobsSql("failed"), [1]);
  const id = Number(job?.["id"]);
  await fixture.rows("update queue_jobs set idempotency_key = 'INV-7'");
  expect((await run(`delete ${id}`)).output).toContain(`delete ${id} --free-key`);
  expect((await run(`job ${id}`)).output).toContain("failed. Deleted. Its key is still in use.");
  expect((await run(`delete ${id} --free-key`)).output).toContain("were freed");
  expect((await run("job INV-7")).errors).toContain("--name <name> --key INV-7");
});

test("erase-tenant asks first, and exits with 1 until nothing remains", {
  timeout: 120_000,
}, async () => {
  const queue = createQueue({
    jobs: { pay: defineJob({ payload: z.string(), tags: (tenant) => ({ tenant }) }) },
  });
  await queue.enqueueNow(fixture.db, "pay", "acme");
  const { id } = await queue.enqueueNow(fixture.db, "pay", "acme");
  const lease = "update queue_jobs set status = 'running', lease_until = now() + $2 where id = $1";
  await fixture.rows(lease, [id, "1 hour"]);
  expect(await run("erase-tenant acme inc --yes")).toMatchObject({ code: 2 });
  expect(await run("erase-tenant acme", "n\n")).toMatchObject({ code: 2 });
  expect(await run("erase-tenant acme --dry-run")).toMatchObject({
    code: 0,
    output: expect.stringMatching(`jobs +1\n\nRunning jobs: ${id}.*\n\nDry run`),
  });
  const { code, output } = await run("erase-tenant acme --yes --json");
  expect([code, JSON.parse(output)]).toMatchObject([
    1,
    { rows: { jobs: 1 }, running: [id], isComplete: false },
  ]);
  await fixture.rows(lease, [id, "0"]);
  expect(await run("erase-tenant acme", "y\n")).toMatchObject({
    code: 0,
    output: expect.stringContaining("The tenant is erased."),
  });
});

test("erase-tenant fails if an untagged job's context mentions the tenant", async () => {
  const [job] = await fixture.rows(insertJobsSql("failed"), [1]);
  await fixture.rows(`update queue_jobs set context = '{"org": "acme"}'`);
  expect(await run("erase-tenant acme --yes")).toMatchObject({
    code: 1,
    output: expect.stringContaining(`mentions the tenant: ${job?.["id"]}.`),
  });
  expect(await fixture.rows("select from queue_jobs")).toHaveLength(1);
});

test("delete --tag selects all finished jobs", async () => {
  const queue = createQueue({
    jobs: { pay: defineJob({ payload: z.string(), tags: (user) => ({ user }) }) },
  });
  for (const user of ["ann", "bob"])
    for (const outcome of ["done", "failed", "cancelled"]) {
      const { id } = await queue.enqueueNow(fixture.db, "pay", user);
      await fixture.rows(
        `update queue_jobs set status = '${outcome}', outcome = '${outcome}', finished_at = now() where id = ${id}`,
      );
    }
  expect(await run("delete --tag user=ann --yes")).toMatchObject({ code: 0 });
  expect(await fixture.rows("select payload from queue_jobs")).toEqual(
    Array(3).fill({ payload: "bob" }),
  );
});
