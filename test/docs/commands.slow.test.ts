import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { expect, test } from "vitest";
import { projectFolder } from "./pages.js";

const read = (path: string): string => readFileSync(join(projectFolder, path), "utf8");
const { scripts } = JSON.parse(read("package.json")) as {
  readonly scripts: Readonly<Record<string, string>>;
};

/** Lists the test files of the Vitest projects that the commands select. */
function filesRunBy(...commands: readonly (string | undefined)[]): ReadonlySet<string> {
  const projects = commands.flatMap((command = "") =>
    [...command.matchAll(/--project "?([^" ]+)/g)].map(([, name]) => `--project=${name}`),
  );
  expect(projects.length).toBeGreaterThanOrEqual(commands.length);
  const list = ["node_modules/vitest/vitest.mjs", "list", "--filesOnly", ...projects, "--json"];
  const json = execFileSync(process.execPath, list, { cwd: projectFolder, encoding: "utf8" });
  return new Set((JSON.parse(json) as { file: string }[]).map(({ file }) => file));
}

test("every test file is run by CI or by the release checks", () => {
  expect(read(".ci/run")).toMatch(/^ +tests .* npm test --$/m);
  expect(read(".ci/run")).toMatch(/^ +tests .* npm run test:slow --$/m);
  const [forReleases] =
    /^ +tests .* npx vitest run --project \S+$/m.exec(read(".ci/release")) ?? [];
  const run = filesRunBy(scripts["test"], scripts["test:slow"], forReleases);
  const files = readdirSync(join(projectFolder, "test"), { recursive: true, encoding: "utf8" })
    .filter((file) => /\.test(-d)?\.\w+$/.test(file))
    .map((file) => join(projectFolder, "test", file));
  expect(files.length).toBeGreaterThan(300);
  expect(files.filter((file) => !run.has(file))).toEqual([]);
});

test.for([".ci/run", ".ci/release"])("%s lists every part, for GitHub to run as jobs", (script) => {
  const listed = execFileSync(join(projectFolder, script), ["--list"], { encoding: "utf8" });
  const defined = read(script).match(/(?<=^part_)\w+/gm);
  expect(new Set(listed.match(/^\w+/gm))).toEqual(new Set(defined));
});
