import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { openShop } from "../../admin/requeue/fixture.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { type CommandResult, runCommand } from "../command-line.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const requeue = (...args: (string | number)[]): Promise<CommandResult> =>
  runCommand(["requeue", ...args.map(String)], { databaseUrl: fixture.url });

test("requeue --status failed reports which jobs it skipped and why, even among many jobs", async () => {
  const shop = openShop(fixture, "charge", "flight", "letter");
  for (let n = 0; n < 20; n += 1) await shop.add("effect", "letter");
  const [order, trip] = [await shop.run(shop.withFallback()), await shop.run(shop.saga())];
  const charge = await shop.idOf("charge");
  const skipReason = `Job ${charge}: Its parent, job ${order} ("flow"), completed without it.`;

  const all = await requeue("--status", "failed");
  expect(all.code).toBe(0);
  expect(all.output).toContain("20 requeued, 2 handled, 1 gave_up");
  expect(all.output).toContain(skipReason);
  expect(all.output).toContain(`Job ${trip}: It ran more steps after "flight" failed`);
  expect(all.output).toContain("invoiced. To requeue them anyway, pass their ids or --force.");
  expect(await shop.statusOf(charge)).toBe("failed");

  expect(await requeue(charge)).toMatchObject({
    code: 0,
    output: expect.stringContaining(skipReason),
  });
  expect(await shop.statusOf(charge)).toBe("queued");
});

test("requeue --from prints the steps that will rerun, or all of the job's steps if the step name is unknown", async () => {
  const shop = openShop(fixture, "flight");
  const trip = await shop.run(shop.saga());
  const getStderr = async (...args: (string | number)[]) => (await requeue(...args)).errors;
  expect(await getStderr(trip, "--from", "hotel", "--from-start")).toContain(
    "--from cannot be combined with --from-start",
  );
  expect(await getStderr("--name", "flow", "--from", "hotel")).toContain("--from requires job ids");
  expect(await requeue(trip, "--from", "hostel")).toMatchObject({
    code: 1,
    output: expect.stringContaining('Its steps are "hotel", "flight", "cancel hotel".'),
  });
  expect(await shop.statusOf(trip)).toBe("failed");

  const { code, output } = await requeue(trip, "--from", "flight");
  expect(code).toBe(0);
  expect(output).toContain(
    'If the function reaches them, these steps run again with new step keys: "flight", "cancel hotel".',
  );
  expect(output).toContain("Those steps may have undone or replaced earlier work.");
});

test("requeue --from-start requires --reuse-results if idempotency keys prevent completed children from rerunning", async () => {
  const shop = openShop(fixture, "flight");
  const trip = await shop.run(shop.saga("keyed"));
  const output = expect.stringContaining(`not run again: job ${await shop.idOf("hotel")}`);
  expect(await requeue(trip, "--from-start")).toMatchObject({ code: 1, output });
  expect((await requeue(trip, "--reuse-results")).errors).toContain("requires --from-start");
  expect(await requeue(trip, "--from-start", "--reuse-results")).toMatchObject({ code: 0, output });
  expect(await requeue(await shop.idOf("flight"))).toMatchObject({
    code: 1,
    output: expect.stringContaining("replaced"),
  });
});

test("run-now resumes a waiting job after a deploy removed its step.waitFor call", async () => {
  const shop = openShop(fixture);
  let hasWait = true;
  const id = await shop.run(({ step }) => (hasWait ? step.waitFor("answer", "ada") : null));
  hasWait = false;
  const { code } = await runCommand(["run-now", String(id)], { databaseUrl: fixture.url });
  await shop.drain();
  expect([code, await shop.statusOf(id)]).toEqual([0, "done"]);
});

test.each([
  { typed: "y\n", flags: [], asks: true, code: 0, statuses: ["queued", "failed"] },
  { typed: "\n", flags: [], asks: true, code: 2, statuses: ["failed", "failed"] },
  { typed: "", flags: [], asks: true, code: 2, statuses: ["failed", "failed"] },
  { typed: "", flags: ["--yes"], asks: false, code: 0, statuses: ["queued", "failed"] },
  { typed: "n\n", flags: ["--force"], asks: true, code: 2, statuses: ["failed", "failed"] },
  { typed: "", flags: ["--force", "--yes"], asks: false, code: 0, statuses: ["queued", "queued"] },
  { flags: [], asks: false, code: 0, statuses: ["queued", "failed"] },
])(
  "requeue asks for confirmation if a job's whenFailed job has run, but only in a terminal: %j",
  async ({ flags, asks, code, statuses, ...input }) => {
    const shop = openShop(fixture, "ship");
    const ids = [await shop.add("alerted", "ship"), await shop.add("refunded", "ship")];
    await shop.drain();
    const run = await runCommand(["requeue", "--status", "failed", ...flags], {
      databaseUrl: fixture.url,
      ...input,
    });
    expect(run).toMatchObject({
      code,
      errors: expect.stringMatching(asks ? /A follow-up \("followUp"\) has run/ : /^$/),
    });
    expect(await Promise.all(ids.map(shop.statusOf))).toEqual(statuses);
  },
);

test.each([
  { typed: "y\n", code: 0, status: "queued" },
  { typed: "n\n", code: 2, status: "failed" },
])("in a terminal, requeue asks before it resumes a saga: %j", async ({ typed, code, status }) => {
  const shop = openShop(fixture, "flight");
  const trip = await shop.run(shop.saga());
  const run = await runCommand(["requeue", String(trip)], { databaseUrl: fixture.url, typed });
  expect(run.errors).toContain('run again: "flight"');
  expect(run.errors).toContain('are skipped: "hotel", "cancel hotel"');
  expect([run.code, await shop.statusOf(trip)]).toEqual([code, status]);
});
