import { createQueue } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { expect, test } from "vitest";
import { COMMANDS } from "../../src/cli/command-list.js";
import * as testing from "../../src/testing/index.js";
import { listWork } from "../../tools/bench/dashboard/work.js";

test.for([
  ["command", COMMANDS.map(({ name }) => name)],
  ["admin method", Object.keys(createAdmin({ queue: createQueue({ jobs: {} }) }))],
  ["test helper", Object.keys(testing)],
] as const)("the benchmark measures every %s", ([, names]) => {
  const measured = new Set(listWork(false).map((label) => label.split(/[ (]/)[0]));
  expect(names.length).toBeGreaterThan(3);
  expect(names.filter((name) => !measured.has(name))).toEqual([]);
});
