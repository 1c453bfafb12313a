import { join } from "node:path";
import { expect } from "vitest";
import { extractSnippets, isExcerpt, typeErrors } from "../../../docs/compile.js";
import { testEachProgram } from "./intended-breaks.js";
import { listReleasedFiles, MANUAL, releaseFolder } from "./manual.js";

// The skill repeats blocks of the guide, but without the files that their pages define.
const snippets = MANUAL.filter(({ path }) => !path.startsWith("skills/"))
  .flatMap(extractSnippets)
  .filter((snippet) => !isExcerpt(snippet));
/** The Next.js app needs packages that this project does not install. */
const sources = listReleasedFiles("examples", /^(?!examples\/apps\/nextjs\/).*\.tsx?$/).map(
  (path) => ({ at: path, path: join(releaseFolder, path) }),
);
const errors = typeErrors(snippets, { sources });

function expectToCompile(at: string): void {
  expect(errors.filter((error) => error.startsWith(`${at},`))).toEqual([]);
}

const programs = new Map([...snippets, ...sources].map(({ at }) => [at, at]));
testEachProgram("compiles", programs, expectToCompile);
