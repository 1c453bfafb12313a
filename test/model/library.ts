/** The entry points that the model uses. `finds-faults.release.test.ts` bundles them with a bug. */
export * as queue from "drizzle-queue";
export * as admin from "drizzle-queue/admin";
export * as drain from "drizzle-queue/drain";
export * as testing from "drizzle-queue/testing";
export * as worker from "drizzle-queue/worker";
