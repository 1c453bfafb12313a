import { execFileSync } from "node:child_process";
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";
import * as queue from "drizzle-queue";
import * as admin from "drizzle-queue/admin";
import * as dashboard from "drizzle-queue/dashboard";
import type * as drain from "drizzle-queue/drain";
import * as scheduler from "drizzle-queue/scheduler";
import * as testing from "drizzle-queue/testing";
import * as worker from "drizzle-queue/worker";
import { z } from "zod";
import { isAtLeast, PREVIOUS_VERSION, VERSIONS, type Version } from "./versions.js";

export { PREVIOUS_VERSION, VERSIONS, type Version } from "./versions.js";

/** The entry points of a release that access the database. */
export interface Release {
  readonly queue: typeof queue;
  readonly worker: typeof worker;
  readonly admin: typeof admin;
  readonly scheduler: typeof scheduler;
  readonly dashboard: typeof dashboard;
  readonly testing: typeof testing;
}

/** The code in `src/`. */
export const currentRelease: Release = { queue, worker, admin, scheduler, dashboard, testing };

/**
 * The releases that populate the database for a test of the data that `first` added: that release
 * and the newest. `.ci/release` sets `ALL_RELEASES`, which adds those in between.
 */
export const listWriters = (first: Version): readonly Version[] =>
  process.env["ALL_RELEASES"]
    ? VERSIONS.filter((version) => isAtLeast(version, first))
    : [...new Set([first, PREVIOUS_VERSION])];

/** The folder into which npm has installed a release. */
export const getReleaseFolder = (version: Version): string =>
  fileURLToPath(new URL(`../../node_modules/drizzle-queue-${version}`, import.meta.url));

/** Returns a release's output of `drizzle-queue sql`. */
export function printReleasedSql(version: Version, ...flags: readonly string[]): string {
  const program = join(getReleaseFolder(version), "dist/cli/main.js");
  return execFileSync(process.execPath, [program, "sql", ...flags], { encoding: "utf8" });
}

/** Imports a release, typed with the current types, which are backward compatible. */
export async function importRelease(version: Version): Promise<Release> {
  const importEntry = (path: string) => import(`drizzle-queue-${version}${path}`);
  return {
    queue: await importEntry(""),
    worker: await importEntry("/worker"),
    admin: await importEntry("/admin"),
    scheduler: await importEntry("/scheduler"),
    dashboard: await importEntry("/dashboard"),
    testing: await importEntry("/testing"),
  };
}

/** Imports a release's drain, which `Release` omits because 0.1.0 has none. */
export const importDrain = (version: Version): Promise<typeof drain> =>
  import(`drizzle-queue-${version}/drain`);

const payload = z.object({ key: z.string(), n: z.number().default(0) });
const keyOf = ({ key }: z.output<typeof payload>): string => key;

/** Creates an app that uses only 0.1.0 features, on any release. */
export function createApp({
  queue: { createQueue, defineJob, defineJobs, fixed, keepLatest },
}: Release) {
  const jobs = defineJobs({
    plain: defineJob({ payload, backoff: fixed({ delayMs: 600_000 }) }),
    keyed: defineJob({ payload, idempotencyKey: keyOf, result: z.object({ n: z.number() }) }),
    ordered: defineJob({ payload, orderingKey: keyOf }),
    latest: defineJob({
      payload,
      orderingKey: keyOf,
      debounce: keepLatest({ delayMs: 600_000, maxDelayMs: 600_000 }),
    }),
    limited: defineJob({ payload, queue: "limited" }),
    paused: defineJob({ payload, queue: "paused", leaseMs: 1_000 }),
  });
  const limits = { limited: { running: 1, starts: { count: 2, perMs: 600_000 } } };
  return createQueue({ jobs, limits });
}

export type App = ReturnType<typeof createApp>;
