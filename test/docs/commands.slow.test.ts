import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { join, relative } from "node:path";
import process from "node:process";
import { expect, test } from "vitest";
import { projectFolder } from "./pages.js";

const read = (path: string): string => readFileSync(join(projectFolder, path), "utf8");
const { scripts } = JSON.parse(read("package.json")) as {
  readonly scripts: Readonly<Record<string, string>>;
};

const run = (program: string, ...args: readonly string[]): string =>
  execFileSync(program, args, { cwd: projectFolder, encoding: "utf8" });

/** Lists the test files of a script's parts, by passing their arguments to `vitest list`. */
function filesRunBy(script: string, ...parts: readonly string[]): readonly string[] {
  const printCommands = `tests() { echo "\${*:2}"; }; run_parts "$@"`;
  const dryRun = read(script).replace(/^main .*/m, printCommands);
  expect(dryRun).toContain(printCommands);
  const commands = run("bash", "-c", dryRun, script, ...parts)
    .trim()
    .split("\n");
  return commands.flatMap((command) => {
    const expanded = command.replace(/^npm (?:run )?(\S+) --/, (_, name) => scripts[name] ?? "");
    const args = expanded.replace(/.*vitest run /, "").split(" ");
    const list = ["node_modules/vitest/vitest.mjs", "list", ...args, "--filesOnly", "--json"];
    const listed = JSON.parse(run(process.execPath, ...list)) as { file: string }[];
    return listed.map(({ file }) => relative(projectFolder, file));
  });
}

const testFiles = readdirSync(join(projectFolder, "test"), { recursive: true, encoding: "utf8" })
  .filter((file) => /\.test(-d)?\.\w+$/.test(file))
  .map((file) => join("test", file));

test("every test file belongs to exactly one part of CI or of the release checks", () => {
  const files = [
    ...filesRunBy(".ci/run", "quick", "slow", "rest"),
    ...filesRunBy(".ci/release", "tests"),
  ];
  expect(testFiles.length).toBeGreaterThan(300);
  expect(files.toSorted()).toEqual(testFiles.toSorted());
});

test("each essential path of .ci/run selects an isolated or heavy test file", () => {
  const prefixes = /^essential=\(([^)]+)/m.exec(read(".ci/run"))?.[1]?.trim().split(/\s+/);
  const files = testFiles.filter((file) => /\.(isolated|heavy)\./.test(file));
  expect(prefixes?.filter((prefix) => !files.some((file) => file.startsWith(prefix)))).toEqual([]);
});

test.for([".ci/run", ".ci/release"])("%s lists every part, for GitHub to run as jobs", (script) => {
  const listed = execFileSync(join(projectFolder, script), ["--list"], { encoding: "utf8" });
  const defined = read(script).match(/(?<=^part_)\w+/gm);
  expect(new Set(listed.match(/^\w+/gm))).toEqual(new Set(defined));
});
