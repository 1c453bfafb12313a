import { createQueue, defineJob } from "drizzle-queue";
import { createDashboard } from "drizzle-queue/dashboard";
import { createDrain } from "drizzle-queue/drain";
import { afterAll, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";
import { runCommand } from "../command-line.js";

const account = z.object({ account: z.string(), token: z.string() });
const result = account.transform((each) => ({ account: each.account.slice(-2), cents: 5n }));
const queue = createQueue({
  jobs: { pay: defineJob({ payload: z.string(), result, output: z.string() }) },
  context: { schema: z.string(), tenant: false },
});
const fixture = await openFixture();
const { db } = fixture;
afterAll(() => fixture.close());

const job = await queue.enqueueNow(db, "pay", "secret-payload", { context: "secret-context" });
await createDrain({
  queue,
  db,
  maxDuration: { minutes: 1 },
  handlers: {
    async pay({ step, log, output }) {
      await step("read", () => {
        log.info({ card: "secret-in-step" });
        return "secret-step";
      });
      log.info("[bank] paying", { card: "secret-fields" });
      log.info({ card: "secret-object" });
      log.info(["secret-array"] as never);
      log.info({ card: "secret-long", padding: "x".repeat(5_000) });
      output.write("secret-output");
      return { account: "secret-result-42", token: "secret-token" };
    },
  },
}).now();

const ALL = "payload context in-step step fields object array long output result token".split(" ");

const cli = (line: string) => async (isShown: boolean) => {
  const args = [...line.split(" "), ...(isShown ? ["--payload"] : [])];
  return (await runCommand(args, { databaseUrl: fixture.url })).output;
};

const page = (path: string) => async (showPayloads: boolean) => {
  const handle = createDashboard({
    queue,
    db,
    basePath: "/q",
    authorize: () => true,
    showPayloads,
  });
  return (await handle(new Request(`https://app.example/q/${path}`))).text();
};

async function watch(isShown: boolean): Promise<string> {
  return (
    await queue.watch(db, job.id, { showResult: true, showOutput: isShown }).toResponse()
  ).text();
}

test.each([
  ["job", cli(`job ${job.id}`), ALL],
  ["job --json", cli(`job ${job.id} --json`), ALL],
  ["jobs", cli("jobs --status done"), ["payload"]],
  ["jobs --json", cli("jobs --status done --json"), ["payload"]],
  ["the job page", page(`jobs/${job.id}`), ALL],
  ["the job list", page("jobs?status=done"), ["payload"]],
  ["watch", watch, ["output"]],
])("%s shows an app's data only on request", async (_, read, secrets) => {
  const [hidden, shown] = await Promise.all([read(false), read(true)]);
  expect(hidden).not.toContain("secret-");
  expect(hidden.includes("[bank] paying")).toBe(secrets === ALL);
  expect(ALL.filter((each) => shown.includes(`secret-${each}`))).toEqual(secrets);
});

test("watch sends the result that waitForJob returns", async () => {
  expect(await queue.waitForJob(db, job)).toMatchObject({ result: { account: "42", cents: 5n } });
  expect(await watch(false)).toContain('"result":{"account":"42","cents":"5"}');
});

test("watch never sends a result that it cannot pass through a schema", async () => {
  const read = async (jobs: Parameters<typeof createQueue>[0]["jobs"]) =>
    (await createQueue({ jobs }).watch(db, job.id, { showResult: true }).toResponse()).text();
  expect(await read({ other: defineJob({ payload: z.null() }) })).not.toContain("result");
  const pay = defineJob({ payload: z.string(), result: z.number() });
  await expect(read({ pay })).rejects.toMatchObject({ code: "INVALID_PAYLOAD" });
});
