import process from "node:process";
import { expect, test } from "vitest";
import { readPage } from "../../../docs/pages.js";

/** What the tests check of a program. */
type Check = "compiles" | "prints" | "runs" | "parses";

const CANCEL_IS_NEVER_BUSY = "Delete your checks for `busy` after `admin.cancel`";

/**
 * The programs of 0.14.0 that a later release breaks on purpose. A key is the title of a test, as
 * in `"parses: requeue 4711 --force"`. Its value quotes the upgrade step in CHANGELOG.md.
 */
const INTENDED_BREAKS: Readonly<Partial<Record<`${Check}: ${string}`, string>>> = {
  "compiles: docs/guide/cancelling.md:66": CANCEL_IS_NEVER_BUSY,
  "compiles: docs/guide/recipes.md:33": CANCEL_IS_NEVER_BUSY,
  "compiles: docs/reference/requeues.md:52": CANCEL_IS_NEVER_BUSY,
  "compiles: examples/recipes/deadline.ts": CANCEL_IS_NEVER_BUSY,
  "runs: examples/batches/main.ts": "If a batch handler relies on each retry running alone",
};

/**
 * Adds a test for each program. That of an intended break must fail, except on 0.14.0 itself, so
 * that the list excuses nothing else.
 */
export function testEachProgram<T>(
  check: Check,
  programs: ReadonlyMap<string, T>,
  verify: (program: T) => unknown,
): void {
  const toTitle = (name: string): `${Check}: ${string}` => `${check}: ${name}`;
  for (const [name, program] of programs) {
    const isBroken = toTitle(name) in INTENDED_BREAKS && !process.env["FROZEN_RELEASE"];
    (isBroken ? test.fails : test)(toTitle(name), async () => void (await verify(program)));
  }

  test(`each intended break of "${check}" names a program and its upgrade step`, () => {
    const titles = [...programs.keys()].map(toTitle);
    expect(titles).not.toEqual([]);
    const changelog = readPage("CHANGELOG.md").text;
    const invalid = Object.entries(INTENDED_BREAKS).filter(
      ([title, step]) =>
        title.startsWith(`${check}: `) &&
        !(titles.some((each) => each === title) && step && changelog.includes(step)),
    );
    expect(invalid).toEqual([]);
  });
}
