import { createDashboard } from "drizzle-queue/dashboard";
import { createDrain } from "drizzle-queue/drain";
import { afterAll, expect, test } from "vitest";
import { openFixture } from "../../../support/fixture.js";
import { queue } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
afterAll(() => fixture.close());

test("a list's search finds retrying jobs from another state", async () => {
  const retrying = await queue.enqueueNow(db, "book", "12A");
  await createDrain({
    queue,
    db,
    instrumentation: fixture.spy.listener,
    maxDuration: { minutes: 1 },
    handlers: { book: (): Promise<void> => Promise.reject(new Error("No answer.")) },
  }).now();
  const fresh = await queue.enqueueNow(db, "book", "12B");
  const dashboard = createDashboard({ queue, db, basePath: "/q", authorize: () => true });
  const url = "https://app.example/q/jobs?status=done&q=retrying";
  const location = (await dashboard(new Request(url))).headers.get("location") ?? url;
  const response = await dashboard(new Request(new URL(location, url)));
  expect(response.status).toBe(200);
  const page = await response.text();
  expect(page).toContain(`jobs/${retrying.id}`);
  expect(page).not.toContain(`jobs/${fresh.id}`);
});
