import type { JobMap } from "drizzle-queue";

/** The `longestRun` that a drain requires for the jobs with one attempt, if they are all quick. */
export const quickSingleAttempts = <M extends JobMap>({ jobs }: { readonly jobs: M }) =>
  Object.fromEntries(
    Object.entries(jobs).flatMap(([name, { maxAttempts }]) =>
      maxAttempts === 1 ? [[name, { seconds: 1 }]] : [],
    ),
  ) as { readonly [Name in keyof M]?: { readonly seconds: number } };
