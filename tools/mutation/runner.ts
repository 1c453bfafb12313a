/**
 * Runs quick tests on the instrumented source. Stryker's own runner cannot sample mutants, and
 * uses threads, in which the tests of signals and working directories fail.
 */
import { resolve } from "node:path";
import type { TestProjectInlineConfiguration } from "vitest/config";
import {
  BaseSequencer,
  createVitest,
  type TestCase,
  type TestSpecification,
  type Vitest,
} from "vitest/node";
import config from "../../vitest.config.js";
import type { SourceFile } from "./mutants.js";

export interface Test {
  readonly id: string;
  readonly file: string;
  readonly name: string;
  readonly durationMs: number;
  readonly hasPassed: boolean;
  readonly error: string | undefined;
  readonly reachedMutants: readonly string[];
  readonly staticMutants: readonly string[];
}

/** A failed test, or without `test`, a failed hook or an unhandled error. */
export interface Failure {
  readonly test?: Test;
}

class GivenOrder extends BaseSequencer {
  override async sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    return files;
  }
}

/** Starts vitest, with a PostgreSQL server of its own. */
export async function startVitest(
  files: readonly SourceFile[],
  maxWorkers: number,
): Promise<Vitest> {
  const { projects, ...shared } = config.test ?? {};
  const quick = (projects as TestProjectInlineConfiguration[]).find(
    ({ test }) => test?.name === "quick",
  )?.test;
  const contents = new Map(files.map(({ name, content }) => [resolve(name), content]));
  const vitest = await createVitest(
    "test",
    { config: false, watch: false },
    {
      resolve: config.resolve ?? {},
      plugins: [{ name: "mutants", enforce: "pre", load: (id) => contents.get(resolve(id)) }],
      test: {
        ...shared,
        ...quick,
        // A cached module would not contain the mutants.
        experimental: { fsModuleCache: false },
        // A snapshot of the source notices any change, so it does not count.
        exclude: ["test/source/**", "**/node_modules/**"],
        setupFiles: ["tools/mutation/setup.ts", quick?.setupFiles ?? []].flat(),
        sequence: { sequencer: GivenOrder },
        maxWorkers,
        reporters: [{}],
      },
    },
  );
  await vitest.standalone();
  return vitest;
}

/** Runs, without a mutant, the files whose path contains one of `filters`, or all if it is empty. */
export async function recordCoverage(vitest: Vitest, filters: string[]): Promise<readonly Test[]> {
  vitest.provide("mutantId", null);
  const { testModules } = await vitest.runTestSpecifications(
    await vitest.globTestSpecifications(filters),
  );
  return testModules.flatMap(({ children }) => [...children.allTests()].map(toTest));
}

/** Runs the tests until one fails. Files run in the order in which `tests` first names them. */
export async function findFailure(
  vitest: Vitest,
  tests: readonly Test[],
  mutantId: string | null,
): Promise<Failure | undefined> {
  const project = vitest.getRootProject();
  project.config.bail = 1;
  vitest.provide("mutantId", mutantId);
  vitest.state.filesMap.clear();
  const { testModules, unhandledErrors } = await vitest.runTestSpecifications(
    [...new Set(tests.map(({ file }) => file))].map((file) =>
      project.createSpecification(file, {
        testIds: tests.filter((test) => test.file === file).map(({ id }) => id),
      }),
    ),
  );
  const [failed] = testModules.flatMap(({ children }) => [...children.allTests("failed")]);
  if (failed !== undefined) return { test: toTest(failed) };
  return unhandledErrors.length === 0 && testModules.every((file) => file.ok()) ? undefined : {};
}

function toTest(test: TestCase): Test {
  return {
    id: test.id,
    file: test.module.moduleId,
    name: `${test.module.relativeModuleId} > ${test.fullName}`,
    durationMs: test.diagnostic()?.duration ?? 0,
    hasPassed: test.ok(),
    error: test.result().errors?.[0]?.message,
    reachedMutants: test.meta().reachedMutants ?? [],
    staticMutants: test.meta().staticMutants ?? [],
  };
}
