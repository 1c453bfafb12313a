import { beforeAll, expect, test } from "vitest";
import { planQueueFiles } from "../../src/cli/init/templates.js";
import { typeErrors } from "./compile.js";
import { codeBlocks, readPage } from "./pages.js";

const initFiles = planQueueFiles(
  ".",
  { path: "db.ts", importClause: "{ db }" },
  { extension: ".ts", specifier: (_, file) => `./${file.replace(/ts$/, "js")}`, restyle: String },
  { schema: "public", prefix: "queue_" },
).map(({ path, text }) => ({ at: "init", folder: "init", code: `// ${path}\n${text}` }));

const readme = codeBlocks(readPage("README.md"))
  .filter(({ language }) => language === "ts")
  .map(({ code }) => ({ at: "README", folder: "readme", code }));

const besideInit = (at: string, code: string) => ({
  at,
  folder: "init",
  code: `import { createQueue, defineJob } from "drizzle-queue";
    import { createTestSteps } from "drizzle-queue/testing";
    import { defineHandlers } from "drizzle-queue/worker";
    import { z } from "zod";
    import { db } from "./db.js";
    import { queue } from "./index.js";
    ${code}`,
});

const VALID = [
  [
    "a batch handler",
    "defineHandlers(queue, db, { greet: { batch: { max: 9 }, run: async () => {} } })",
  ],
  ["endJob without a result", 'createTestSteps(queue).endJob("greet")'],
] as const;

const MISTAKES = [
  ["a wrong name", 'queue.enqueueNow(db, "gret", { name: "Ada" })', '"gret"'],
  ["a wrong payload", 'queue.enqueueNow(db, "greet", { name: 7 })', "'number' is not assignable"],
  ["an unknown field", 'queue.enqueueNow(db, "greet", { nme: "Ada" })', "'nme'"],
  ["a missing field", 'queue.enqueueNow(db, "greet", {})', "'name'"],
  [
    "an unknown follow-up",
    'createQueue({ jobs: { a: defineJob({ payload: z.string(), whenFailed: "b" }) } })',
    "which is not defined",
  ],
] as const;

let errors: readonly string[];
const errorsAt = (at: string) => errors.filter((error) => error.startsWith(`${at},`));

beforeAll(() => {
  const cases = [...VALID, ...MISTAKES].map(([at, code]) => besideInit(at, code));
  errors = typeErrors([...initFiles, ...readme, ...cases], { strict: false });
}, 240_000);

test("the files of init compile without strict", () => {
  expect(initFiles).toHaveLength(3);
  expect(errorsAt("init")).toEqual([]);
});

test("the README's examples compile without strict", () => {
  expect(readme).not.toEqual([]);
  expect(errorsAt("README")).toEqual([]);
});

test.each(VALID)("%s compiles without strict", (at) => {
  expect(errorsAt(at)).toEqual([]);
});

test.each(MISTAKES)("%s does not compile without strict", (at, _, message) => {
  expect(errorsAt(at)).toEqual([expect.stringContaining(message)]);
});
