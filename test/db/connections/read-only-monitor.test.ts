import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { ReadOnlyReason } from "../../../src/db/connections/read-only.js";
import { createReadOnlyMonitor } from "../../../src/db/connections/read-only-monitor.js";

beforeEach(() => void vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "performance"] }));
afterEach(() => void vi.useRealTimers());

type Check = () => Promise<ReadOnlyReason | undefined>;

/** A monitor whose server is a standby until the test changes the mocks. */
function createMonitor() {
  const check = vi.fn<Check>(async () => "standby");
  const checkOnNewConnection = vi.fn<Check>(async () => "standby");
  const events: string[] = [];
  const monitor = createReadOnlyMonitor({
    check,
    checkOnNewConnection,
    onWritable: () => void events.push("resume"),
    emit: ({ type }) => void events.push(type),
  });
  return { monitor, check, checkOnNewConnection, events };
}

test("reports a read-only server once, and keeps checking through errors until it is writable", async () => {
  const { monitor, checkOnNewConnection, events } = createMonitor();
  expect(await Promise.all([monitor.check(), monitor.check()])).toEqual([true, true]);
  expect(checkOnNewConnection).toHaveBeenCalledOnce();
  await vi.advanceTimersByTimeAsync(10_000);
  checkOnNewConnection.mockRejectedValue(new Error("Connection refused."));
  await vi.advanceTimersByTimeAsync(10_000);
  expect([monitor.isReadOnly(), events]).toEqual([true, ["server.read_only"]]);

  checkOnNewConnection.mockResolvedValue(undefined);
  await vi.advanceTimersByTimeAsync(10_000);
  expect(events).toEqual(["server.read_only", "server.writable", "resume"]);
  expect([monitor.isReadOnly(), vi.getTimerCount()]).toEqual([false, 0]);
});

test("trusts a new connection over one that is broken or still reaches the old primary", async () => {
  const { monitor, check, checkOnNewConnection, events } = createMonitor();
  checkOnNewConnection.mockResolvedValue(undefined);
  expect([await monitor.check(), events]).toEqual([false, []]);

  check.mockRejectedValue(new Error("Connection terminated."));
  checkOnNewConnection.mockResolvedValue("setting");
  expect([await monitor.check(), events]).toEqual([true, ["server.read_only"]]);
});

test("a stopped monitor leaves no timer, and lets the worker try to write its last outcomes", async () => {
  const { monitor } = createMonitor();
  await monitor.check();
  monitor.stop();
  expect([monitor.isReadOnly(), vi.getTimerCount()]).toEqual([false, 0]);
});
