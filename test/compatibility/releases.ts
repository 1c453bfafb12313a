import { execFileSync } from "node:child_process";
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";
import * as queue from "drizzle-queue";
import * as admin from "drizzle-queue/admin";
import * as dashboard from "drizzle-queue/dashboard";
import * as drain from "drizzle-queue/drain";
import * as scheduler from "drizzle-queue/scheduler";
import * as testing from "drizzle-queue/testing";
import * as worker from "drizzle-queue/worker";
import { z } from "zod";
import type { Version } from "./versions.js";

export { PREVIOUS_VERSION, type Version } from "./versions.js";

/** The entry points of a release that access the database. */
export interface Release {
  readonly queue: typeof queue;
  readonly worker: typeof worker;
  readonly drain: typeof drain;
  readonly admin: typeof admin;
  readonly scheduler: typeof scheduler;
  readonly dashboard: typeof dashboard;
  readonly testing: typeof testing;
}

/** The code in `src/`. */
export const currentRelease: Release = {
  queue,
  worker,
  drain,
  admin,
  scheduler,
  dashboard,
  testing,
};

/** The folder into which npm has installed the packed release. */
export const getReleaseFolder = (version: Version): string =>
  fileURLToPath(new URL(`../../node_modules/drizzle-queue-${version}`, import.meta.url));

/** Returns the packed release's output of `drizzle-queue sql`. */
export function printReleasedSql(version: Version, ...flags: readonly string[]): string {
  const program = join(getReleaseFolder(version), "dist/cli/main.js");
  return execFileSync(process.execPath, [program, "sql", ...flags], { encoding: "utf8" });
}

/** Imports the packed release. It gets the current types, so use only what both have. */
export async function importRelease(version: Version): Promise<Release> {
  const importEntry = (path: string) => import(`drizzle-queue-${version}${path}`);
  return {
    queue: await importEntry(""),
    worker: await importEntry("/worker"),
    drain: await importEntry("/drain"),
    admin: await importEntry("/admin"),
    scheduler: await importEntry("/scheduler"),
    dashboard: await importEntry("/dashboard"),
    testing: await importEntry("/testing"),
  };
}

const TEN_MINUTES = { minutes: 10 };
const payload = z.object({ key: z.string(), n: z.number().default(0) });
const keyOf = ({ key }: z.output<typeof payload>): string => key;

/** Creates an app without steps, on any release. */
export function createApp({ queue: { createQueue, defineJob, defineJobs } }: Release) {
  const basic = { payload, queue: "basic" } as const;
  const jobs = defineJobs({
    plain: defineJob({ ...basic, backoff: TEN_MINUTES }),
    keyed: defineJob({ ...basic, idempotencyKey: keyOf, result: z.object({ n: z.number() }) }),
    ordered: defineJob({ ...basic, orderingKey: keyOf }),
    latest: defineJob({
      ...basic,
      orderingKey: keyOf,
      debounce: { delay: TEN_MINUTES, maxDelay: TEN_MINUTES },
    }),
    limited: defineJob({ payload, queue: "limited" }),
    paused: defineJob({ payload, queue: "paused", lease: { seconds: 1 } }),
  });
  const limits = { limited: { running: 1, starts: { count: 2, per: TEN_MINUTES } } };
  return createQueue({ jobs, limits });
}

export type App = ReturnType<typeof createApp>;
