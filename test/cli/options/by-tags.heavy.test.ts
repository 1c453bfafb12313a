import { createQueue, defineJob } from "drizzle-queue";
import { afterAll, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";
import { type CommandResult, runCommand } from "../command-line.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

const run = (line: string): Promise<CommandResult> =>
  runCommand(line.split(" "), { databaseUrl: fixture.url });
const runJson = async (line: string): Promise<unknown> =>
  JSON.parse((await run(`${line} --json`)).output);

test("CLI commands can select the jobs to list or change by tag", {
  timeout: 120_000,
}, async () => {
  const payload = z.object({ tenant: z.string(), order: z.int() });
  const queue = createQueue({ jobs: { pay: defineJob({ payload, tags: (all) => all }) } });
  for (const [order, tenant] of ["acme", "acme", "beta"].entries())
    await queue.enqueueNow(fixture.db, "pay", { tenant, order });
  const [listed, empty] = await Promise.all([
    run("jobs --tag tenant=acme"),
    run("cancel --tag tenant="),
  ]);
  expect(listed.output).toMatch(
    /\n2 +queued .* order=1 tenant=acme .* worker\n1 +queued [^\n]*\n$/,
  );
  expect(empty).toMatchObject({ code: 2, errors: expect.stringContaining("tags.tenant") });
  expect(await runJson("cancel --tag tenant=acme --include-scheduled")).toEqual({
    jobs: [1, 2].map((id) => ({ id, answer: "cancelled" })),
  });
  expect(
    await runJson("requeue --status cancelled --tag tenant=acme --tag order=1 --include-scheduled"),
  ).toEqual({
    jobs: [{ id: 2, answer: "requeued" }],
  });
  expect(await runJson("journal --tag tenant=acme")).toMatchObject({ entries: [{ id: 1 }] });
});
