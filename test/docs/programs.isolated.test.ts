import { expect, onTestFinished, test, vi } from "vitest";
import { SHARED_FILES } from "./compile.js";
import { codeBlocks, readPage, readPages } from "./pages.js";
import { extractPrograms, readRecipe, runProgram, useProgramDatabase } from "./run-program.js";

const RECIPES = ["cancel-on", "count-words", "inbox", "newsletter", "payment-key", "trial", "trip"];
const programs = [...readPages().flatMap(extractPrograms), ...RECIPES.map(readRecipe)];
const getPool = useProgramDatabase();

test.each(programs)(
  "the documentation example at $at prints the output shown with it",
  async (program) => {
    expect(await runProgram(program, getPool())).toBe(program.expectedOutput);
  },
);

test.each(RECIPES)("the recipe %s enqueues nothing without its demo lines", async (name) => {
  const recipe = readRecipe(name);
  const [code = ""] = recipe.code.split("// Demo only:");
  expect(await runProgram({ ...recipe, code }, getPool())).toBe("");
  expect((await getPool().query("select name from queue_jobs")).rows).toEqual([]);
});

const IMPORTS = `
  import { createAdmin } from "drizzle-queue/admin";
  import { drainJobs } from "drizzle-queue/testing";
  const drain = (others = {}) => drainJobs({ queue, db, handlers: { ...handlers, ...others }, runsScheduled: true });`;
const cardExample = codeBlocks(readPage("docs/guide/steps.md")).find(({ code }) =>
  code.includes('step("card"'),
);

const recipeBlocks = codeBlocks(readPage("docs/guide/recipes.md"));
const mailExample = recipeBlocks.find(({ code }) => code.includes("mail.example.com"));
const webhookExample = recipeBlocks.find(({ code }) => code.startsWith("// webhook.ts"));

test("the webhook recipe checks signatures, and pays once even after its job was deleted", async () => {
  vi.stubEnv("WEBHOOK_SECRET", "secret");
  onTestFinished(() => void vi.unstubAllEnvs());
  const code = `${webhookExample?.code}${IMPORTS}
    async function deliver(id, delivery, signature) {
      const body = JSON.stringify({ id, cents: 500, delivery });
      const headers = { "x-signature": signature ?? createHmac("sha256", "secret").update(body).digest("hex") };
      console.log((await POST(new Request("http://localhost", { method: "POST", body, headers }))).status);
    }
    await deliver("unsigned", 1, "");
    await deliver("forged", 1, "00".repeat(32));
    await deliver("evt_1", 1);
    await deliver("evt_1", 2);
    await drain();
    await createAdmin({ queue }).deleteJob(db, 1);
    await deliver("evt_1", 3);`;
  const expectedOutput = "401\n401\n202\n202\nPaid 500\n202\n";
  const program = { at: "webhook.ts", code, expectedOutput, files: SHARED_FILES };
  expect(await runProgram(program, getPool())).toBe(expectedOutput);
});

test.each([
  {
    title: "ends a trial once, despite a double click and a late extension",
    file: "trial.ts",
    more: `await extendTrial("ada", new Date("2030-01-28"));
      await drain();
      await extendTrial("ada", new Date("2030-02-28")).catch(({ message }) => console.log(message));`,
    output: "The trial ended at 2030-01-28T00:00:00.000Z\nThe trial has already ended.\n",
  },
  {
    title: "reports no sum without a failed child, and reruns only that child",
    file: "count-words.ts",
    more: `await drain({ page: ({ payload }) => payload === "one" ? Promise.reject(new FailJob("No.")) : 7 });
      console.log(await createAdmin({ queue }).requeue(db, 1));`,
    output: "requeued\n1 + 7 + 7\n",
  },
  {
    title: "imports more rows than a job can have steps",
    file: "import.ts",
    more: `await drain();
      await queue.enqueueNow(db, "load", Array.from({ length: 2_500 }, (_, row) => String(row)));
      await drain();
      console.log(await db.$count(products));`,
    output: "Imported 2 products\nImported 2500 products\n2502\n",
  },
  {
    title: "skips no reader if an earlier one is deleted between pages",
    file: "newsletter.ts",
    more: "await drain({ page: async (run) => { await handlers.page(run); readers.shift(); } });",
    output: "Ada, Ben\nCleo\n",
  },
  {
    title: "gives the mail service one key per job, even if jobs reuse their idempotency key",
    file: "trip.ts",
    more: `await drain({ trip() {} });
      {
        const queue = createQueue({ jobs: { report: defineJob({ payload: z.void(), keepKey: "while open" }) } });
        const keys = [];
        const snoozeIfLimited = () => {};
        const fetch = async (_, { headers }) => ({ ok: keys.push(headers["idempotency-key"]) > 1 });
        ${mailExample?.code.replace("export ", "")}
        for (const _ of [1, 2]) {
          await queue.enqueueNow(db, "report", undefined, { idempotencyKey: "ada" });
          await drainJobs({ queue, db, handlers, runsScheduled: true });
        }
        console.log(keys.length, new Set(keys).size);
      }`,
    output: "3 2\n",
  },
  ...[
    ["card_declined", "invoice\n"],
    ["ECONNRESET", ""],
  ].map(([code, output]) => ({
    title: `sends an invoice only if the card was certainly not charged: ${code}`,
    file: "trip.ts",
    more: `const charge = () => Promise.reject(Object.assign(new Error("No."), { code: "${code}" }));
      const sendInvoice = () => console.log("invoice");
      await drain({ trip: async ({ step }) => { ${cardExample?.code} } });`,
    output,
  })),
])("a recipe $title", async ({ file, more, output }) => {
  const program = programs.find(
    ({ at, code }) => at.endsWith(`/${file}`) || code.startsWith(`// ${file}`),
  );
  if (program === undefined) throw new Error(`The manual has no ${file}.`);
  const code = `${program.code}${IMPORTS}${more}`;
  expect(await runProgram({ ...program, code }, getPool())).toBe(output);
});

test("the runner for docs examples returns a program's actual output, not its documented output", async () => {
  const code = `
    import { createQueue, defineJob, defineJobs } from "drizzle-queue";
    import { z } from "zod";
    import { db } from "./db.js";
    export const queue = createQueue({ jobs: defineJobs({ greet: defineJob({ payload: z.string() }) }) });
    export const handlers = { greet: ({ payload }) => console.log("Hello", payload) };
    await queue.enqueueNow(db, "greet", "Ada", { delay: { minutes: 1 } });
    console.log("enqueued");`;
  const page = {
    path: "page.md",
    text: `\`\`\`ts${code}\n\`\`\`\n\n\`\`\`text\nHello Ben\n\`\`\`\n`,
  };
  const [program, ...others] = extractPrograms(page);
  if (program === undefined) throw new Error("It has no program.");
  expect(others).toEqual([]);
  expect(program.expectedOutput).toBe("Hello Ben\n");
  expect(await runProgram(program, getPool())).toBe("enqueued\nHello Ada\n");
});

test.each([
  { header: '"120"', seconds: 120 },
  { header: "new Date(Date.now() + 90_000).toUTCString()", seconds: 90 },
  { header: '"999999"', seconds: 3_600 },
  ...["null", '""', '"0"', '"-5"', '"soon"', "new Date(0).toUTCString()", "undefined"].map(
    (header) => ({ header, seconds: 5 }),
  ),
])(
  "the backoff example waits $seconds s if Retry-After is $header",
  async ({ header, seconds }) => {
    const example = codeBlocks(readPage("docs/guide/retries.md")).find(({ code }) =>
      code.includes("retryAfterSeconds"),
    );
    const helpers = codeBlocks(readPage("docs/guide/provider-limits.md")).find(({ code }) =>
      code.includes("function retryAfterSeconds"),
    );
    // With null the response has no header, and with undefined there is no response.
    const code = `
    import { createQueue, defineJob } from "drizzle-queue";
    import { drainJobs } from "drizzle-queue/testing";
    import { z } from "zod";
    import { db } from "./db.js";
    const Date = class extends globalThis.Date { static now = () => 1_800_000_000_000; };
    ${helpers?.code}
    ${example?.code}
    const header = ${header};
    const headers = header === null ? {} : { "retry-after": header };
    const cause = header === undefined ? undefined : new Response(null, { status: 503, headers });
    const queue = createQueue({ jobs: { callApi } });
    await queue.enqueueNow(db, "callApi", "https://example.com");
    const handlers = { callApi() { throw new Error("Request failed", { cause }); } };
    await drainJobs({ queue, db, handlers });`;
    await runProgram(
      { at: "retries.md", code, expectedOutput: "", files: SHARED_FILES },
      getPool(),
    );
    const { rows } = await getPool().query(
      `select round(extract(epoch from available_at - (error_history -> 0 ->> 'at')::timestamptz))::int as seconds
     from queue_jobs`,
    );
    expect(rows).toEqual([{ seconds }]);
  },
);
