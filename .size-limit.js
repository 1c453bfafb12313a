/** Not counted, because the app already depends on them. Zod counts, as the queue adds it. */
const external = ["drizzle-orm", "pg", "postgres", "@electric-sql/pglite"];

/** Loaded lazily, when an app first waits for a job, stores a schedule or lacks a grant. */
const onDemand = [
  "*/wait-for-job.js",
  "*/job-stream.js",
  "*/change-schedule.js",
  "*/missing-grants.js",
];

export default [
  {
    name: "enqueue only, with zod/mini",
    path: "test/package/size/enqueue-only.js",
    limit: "35.5 kB",
    gzip: true,
    modifyEsbuildConfig: (config) => ({ ...config, external: [...external, ...onDemand] }),
  },
];
