import { expect, onTestFinished, test, vi } from "vitest";
import { allStories } from "../../tools/crash/schedules/story.js";
import { createDatabase } from "../support/database.js";

vi.setConfig({ testTimeout: 600_000 });

test("each schedule occurrence is enqueued exactly once, no matter at which statement the scheduler crashes", async () => {
  const database = await createDatabase();
  onTestFinished(() => database.drop());
  const ends = [];
  for await (const end of allStories(database.url)) ends.push(end);
  expect(ends.filter(({ violations }) => violations.length > 0)).toEqual([]);
  expect(ends.length).toBeGreaterThan(40);
});
