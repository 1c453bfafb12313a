import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import type { TestProjectInlineConfiguration } from "vitest/config";
import config from "../../vitest.config.js";
import { projectFolder, readPage } from "./pages.js";

const read = (path: string): string => readFileSync(join(projectFolder, path), "utf8");
const { scripts } = JSON.parse(read("package.json")) as {
  readonly scripts: Readonly<Record<string, string>>;
};

const settings = (config.test?.projects ?? []).map(
  (project) => (project as TestProjectInlineConfiguration).test,
);
const projects = settings.map((project) => project?.name as string);

/** The projects that a script runs, by its one pattern. */
function runBy(script: string): readonly string[] {
  const [, not, start] = /--project "(!?)([^"*]+)\*"/.exec(scripts[script] ?? "") ?? [];
  if (start === undefined) throw new Error(`The script ${script} names no projects.`);
  return projects.filter((name) => name.startsWith(start) === (not === ""));
}

test("every folder of test/ belongs to a project, or supports them", () => {
  const folders = readdirSync(join(projectFolder, "test"));
  const rooms = settings
    .flatMap((project) => project?.typecheck?.include ?? project?.include ?? [])
    .map((pattern) => /^test\/([\w-]+)\/\*\*/.exec(pattern)?.[1]);
  expect(folders.filter((folder) => !rooms.includes(folder))).toEqual(["support"]);
});

test("each project runs by one of two commands, and CI runs both", () => {
  expect(runBy("test").length).toBeGreaterThan(0);
  expect(runBy("test:slow").length).toBeGreaterThan(0);
  expect([...runBy("test"), ...runBy("test:slow")].toSorted()).toEqual(projects.toSorted());
  const steps = read(".ci/run");
  expect(steps).toMatch(/^tests .* npm test --$/m);
  expect(steps).toMatch(/^tests .* npm run test:slow --$/m);
  expect(readPage("README.md").text).toMatch(/^npm test /m);
});
