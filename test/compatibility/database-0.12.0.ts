import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import type { createDrain } from "drizzle-queue/drain";
import { z } from "zod";
import { createReleasedTables } from "./released-tables.js";
import { importDrain, importRelease, type Release, type Version } from "./releases.js";

const settings = { payload: z.null(), lease: { days: 1 }, timeout: null };

export const createRenderApp = ({ queue: { createQueue, defineJob } }: Release) =>
  createQueue({
    jobs: { urgent: defineJob(settings), render: defineJob({ ...settings, result: z.string() }) },
  });

interface RenderWork {
  /** The body of the function's first step. */
  readonly fetch: () => string;
  /** Advances the drain's clock. If given, too little of the call is left for the next step. */
  readonly skip?: (ms: number) => void;
}

/** Makes one call of a drain. Its function runs a step, sleeps, and runs another step. */
export async function drainRenders(
  release: Release,
  drain: { readonly createDrain: typeof createDrain },
  db: NodePgDatabase,
  { fetch, skip }: RenderWork,
) {
  const queue = createRenderApp(release);
  // This job uses up the call's first second, in which `longestRun` is not checked.
  await queue.enqueueNow(db, "urgent", null, { priority: 0 });
  return drain
    .createDrain({
      queue,
      db,
      concurrency: 1,
      instrumentation: [],
      maxDuration: { minutes: 50 },
      longestRun: { render: { minutes: 30 } },
      handlers: {
        urgent: () => skip?.(60_000),
        async render({ step }) {
          const rows = await step("fetch", fetch);
          await step.sleep("pause", { days: 1 });
          skip?.(25 * 60_000);
          return step("render", () => `${rows} rows`);
        },
      },
    })
    .now();
}

/**
 * 0.12.0 added no kind of row, so this stores only what is new inside them: the note that
 * `longestRun` has kept a claimed job from running.
 */
export async function createDatabase0120(version: Version, skip: (ms: number) => void) {
  const database = await createReleasedTables(version);
  const { db } = database;
  const release = await importRelease(version);
  const drain = await importDrain(version);
  const queue = createRenderApp(release);

  const { id } = await queue.enqueueNow(db, "render", null);
  await drainRenders(release, drain, db, { fetch: () => "old" });
  await release.admin.createAdmin({ queue }).runNow(db, id);
  await drainRenders(release, drain, db, { fetch: () => "repeated", skip });
  return { ...database, id };
}
