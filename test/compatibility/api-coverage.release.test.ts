import { existsSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { describe, expect, test } from "vitest";
import { compileWithRelease, getFitsFile } from "./compile-with-release.js";
import { listApiItems } from "./declared-api.js";
import { getReleaseFolder, VERSIONS, type Version } from "./releases.js";

const here = fileURLToPath(new URL(".", import.meta.url));
const ENTRY_POINTS = [
  "",
  "schema",
  "worker",
  "admin",
  "dashboard",
  "scheduler",
  "drain",
  "otel",
  "testing",
];

const UNUSED_SINCE_0_3 = [
  // Internal to the library.
  "Debounce.statement",
  "JobDefinition.presentName",
  'JobDefinition."~tagNames"',
  "BacklogLimit.createGuard",
  "StepChildren.range",
  // Used, but declared in a function's parameter or in the filter of an `Extract`.
  "StepWarning.advice",
  "defineJob.result",
  "defineJob.output",
  "defineJob.whenFailed",
  "defineJob.whenCancelled",
  "defineJob.on",
  "observeBacklogs.queue",
  "JobFailedError.jobId",
  "JobFailedError.jobName",
];

// The member is internal to the library.
const UNUSED_SINCE_0_4 = [...UNUSED_SINCE_0_3, "Debounce.deriveKey"];
// The string is part of a compiler message.
const UNUSED_SINCE_0_5 = [...UNUSED_SINCE_0_4, 'Enqueue "enqueueNow(dbOrTx, …) takes either"'];
// A member of the queue that is passed in. The option of the same name is used.
const UNUSED_SINCE_0_6 = [...UNUSED_SINCE_0_5, "createAdmin.instrumentation"];
// The filter of its `Extract` does not declare this member.
const UNUSED_SINCE_0_8 = UNUSED_SINCE_0_6.filter((name) => name !== "StepWarning.advice");

/** Declared API members for which the analysis finds no use in the frozen programs. */
const EXPECTED_UNUSED: Readonly<Record<Version, readonly string[]>> = {
  "0.1.0": ["defineJob.result", "Debounce.statement"],
  "0.2.0": [
    // Internal to the library.
    "Debounce.statement",
    "JobDefinition.presentName",
    "BacklogLimit.createGuard",
    "StepChildren.range",
    // Used, but declared in the parameter of a function, where the search does not find the use.
    "defineJob.result",
    "defineJob.whenFailed",
    "defineHandlers.messages",
    "observeBacklogs.queue",
    "JobFailedError.jobId",
    "JobFailedError.jobName",
  ],
  "0.3.0": UNUSED_SINCE_0_3,
  "0.4.0": UNUSED_SINCE_0_4,
  "0.5.0": UNUSED_SINCE_0_5,
  "0.6.0": UNUSED_SINCE_0_6,
  "0.7.0": UNUSED_SINCE_0_6,
  "0.8.0": UNUSED_SINCE_0_8,
  "0.9.0": UNUSED_SINCE_0_8,
  "0.10.0": UNUSED_SINCE_0_8,
  "0.11.0": UNUSED_SINCE_0_8,
  "0.12.0": UNUSED_SINCE_0_8,
};

describe.each(VERSIONS)("with %s installed", (version) => {
  const released = join(getReleaseFolder(version), "dist");
  const entryPoints = ENTRY_POINTS.map((entryPoint) =>
    join(released, entryPoint, "index.d.ts"),
  ).filter(existsSync);
  // A release's programs cover only the API that it added, so include the earlier ones.
  const versions = VERSIONS.slice(0, VERSIONS.indexOf(version) + 1);
  const programs = versions
    .map((each) => join(here, "programs", each))
    .flatMap((folder) => readdirSync(folder).map((name) => join(folder, name)));
  const typeChecks = versions.map(getFitsFile);
  const files = [...entryPoints, ...programs, ...typeChecks];
  const { program, errorsIn } = compileWithRelease(version, files);

  test("the sample apps written for that release compile", () => {
    // 0.3.0 broke this program of 0.2.0. It compiles again with the source.
    const isBroken = (path: string): boolean =>
      version === "0.3.0" && path.endsWith("step-helpers.slow.test.ts");
    expect(programs.filter((path) => !isBroken(path)).flatMap(errorsIn)).toEqual([]);
  });

  test("the sample apps use every API that the release declares", () => {
    const unused = listApiItems(program, entryPoints, programs).filter(({ isUsed }) => !isUsed);
    expect(unused.map(({ name }) => name).sort()).toEqual(EXPECTED_UNUSED[version].toSorted());
  });

  test("each exported type can be used wherever that release's type of the same name was used", () => {
    expect(typeChecks.flatMap(errorsIn)).toEqual([]);
    const compared = listApiItems(program, entryPoints, typeChecks);
    const types = compared.filter(({ name }) => /^[A-Z]\w*$/.test(name));
    expect(types.length).toBeGreaterThan(100);
    expect(types.filter(({ isUsed }) => !isUsed)).toEqual([]);
  });
});
