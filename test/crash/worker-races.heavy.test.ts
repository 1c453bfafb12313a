import { expect, onTestFinished, test, vi } from "vitest";
import { lastTwoChildren, waitAndMessage } from "../../tools/crash/interleavings/worker-races.js";
import { createDatabase } from "../support/database.js";

vi.setConfig({ testTimeout: 600_000 });

test.each(Object.entries({ lastTwoChildren, waitAndMessage }))(
  "a waiting job is woken even if two transactions race (%s)",
  async (_, race) => {
    const database = await createDatabase();
    onTestFinished(() => database.drop());
    expect(await race(database.url, "together")).toBe(true);
  },
);
