/** A command that cannot ask about sleeping jobs needs a flag that says what to do with them. */
import { createQueue, defineJob } from "drizzle-queue";
import { afterAll, afterEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";
import { runInProcess } from "../in-process.js";
import { answerOnTerminal } from "../terminal.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const queue = createQueue({
  jobs: {
    mail: defineJob({ payload: z.string(), tags: () => ({ a: "b" }), orderingKey: () => "k" }),
  },
});
const run = (line: string) => runInProcess(line.split(" "), fixture.url);
const readJobs = () => fixture.rows("select job::text from queue_jobs job");
const REFUSAL = { code: 2, errors: expect.stringMatching(/--include-scheduled.*--skip-scheduled/) };

async function addDelayedJob(): Promise<number> {
  const options = { delay: { days: 1 } };
  return (await queue.enqueueNow(fixture.db, "mail", "", options)).id;
}

describe.each([
  "cancel",
  "cancel --yes",
  "run-now",
  "reschedule --delay 2h",
  "requeue --status cancelled",
])("in a script, %s", (command) => {
  test.each(["--name mail", "--tag a=b", "--queue default --ordering-key k"])(
    "%s needs a flag, whether or not a delayed job matches",
    async (filter) => {
      const line = `${command} ${filter}`;
      expect(await run(line)).toMatchObject(REFUSAL);
      const id = await addDelayedJob();
      if (command.startsWith("requeue")) await run(`cancel ${id}`);
      const before = await readJobs();
      expect(await run(line)).toMatchObject(REFUSAL);
      expect((await run(`${line} --dry-run`)).output).toContain("This dry run includes them");
      expect(await run(`${line} --skip-scheduled`)).toMatchObject({ code: 0 });
      expect(await readJobs()).toEqual(before);
      expect(await run(`${line} --include-scheduled`)).toMatchObject({ code: 0 });
      expect(await readJobs()).not.toEqual(before);
    },
  );
});

test("--yes on a terminal does not answer the question", async () => {
  answerOnTerminal("y");
  expect(await run("cancel --name mail --yes")).toMatchObject(REFUSAL);
});

test.each([
  "cancel --status running",
  "cancel --tag a=b --status running",
  "cancel --retrying",
  "requeue --name mail",
  "requeue --tag a=b --status failed",
])("%s never includes a delayed job, and needs no flag", async (line) => {
  await addDelayedJob();
  const before = await readJobs();
  expect(await run(line)).toMatchObject({ code: 0 });
  expect(await readJobs()).toEqual(before);
});
