import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { awaitResponse, watchForLostResponse } from "../../../src/db/connections/lost-response.js";
import type { Row, Statement } from "../../../src/db/executor.js";

beforeEach(() => vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "performance"] }));
afterEach(() => vi.useRealTimers());

/**
 * Starts waiting for a response, which the test supplies through `settle`. `rows` fakes the
 * server's reply when a second connection queries the session's state.
 */
function startWaiting(
  rows: () => Promise<readonly Row[]>,
  { bytes = 0, transferredBytes = (): number => 500 } = {},
) {
  const peerQueries: string[] = [];
  let outcome = "waiting";
  let settle: (answer: string) => void = () => undefined;
  const response = new Promise<string>((resolve) => {
    settle = resolve;
  });
  const otherConnection = {
    run({ name }: Statement) {
      peerQueries.push(name.replace("drizzle_queue_", ""));
      return rows();
    },
  };
  awaitResponse({
    label: "claim",
    bytes,
    response,
    pid: 7,
    transferredBytes,
    otherConnection,
  }).then(
    (value) => {
      outcome = value;
    },
    (error: Error) => {
      outcome = `${error.name}: ${error.message}`;
    },
  );
  return { settle, outcome: () => outcome, peerQueries };
}

const sessionState = (activity: string, forMs: number) => async () => [{ activity, for_ms: forMs }];

test.each([
  ["has closed the session", async () => []],
  ["has been idle for 1.5 s", sessionState("idle", 1_500)],
  ["is stuck receiving the statement", sessionState("receiving", 1_500)],
])("stops waiting for a query's response after three seconds if the server %s", async (_, rows) => {
  const { outcome } = startWaiting(rows);
  await vi.advanceTimersByTimeAsync(2_900);
  expect(outcome()).toBe("waiting");
  await vi.advanceTimersByTimeAsync(200);
  expect(outcome()).toBe(
    "DeadlineError: No response after 3000 ms, and the server is not running the statement: claim.",
  );
});

test.each([
  ["is running the statement", sessionState("working", 60_000)],
  ["has been idle only briefly", sessionState("idle", 900)],
  ["is unreachable for a state check", () => Promise.reject(new Error("no connection"))],
  ["does not respond to a state check", () => new Promise<never>(() => undefined)],
])("keeps waiting for a response while the server %s", async (_, rows) => {
  const { outcome, settle } = startWaiting(rows);
  await vi.advanceTimersByTimeAsync(60_000);
  expect(outcome()).toBe("waiting");
  settle("answer");
  await vi.advanceTimersByTimeAsync(0);
  expect(outcome()).toBe("answer");
});

test("terminates the server session when a response is lost, so the statement cannot take effect later", async () => {
  let end = (): void => undefined;
  const ended = new Promise<readonly Row[]>((resolve) => {
    end = () => resolve([]);
  });
  const { outcome, peerQueries } = startWaiting(() =>
    peerQueries.at(-1) === "terminate_backend" ? ended : sessionState("idle", 1_500)(),
  );
  await vi.advanceTimersByTimeAsync(3_500);
  expect(peerQueries).toEqual(["get_backend_state", "get_backend_state", "terminate_backend"]);
  expect(outcome()).toBe("waiting");
  end();
  await vi.advanceTimersByTimeAsync(0);
  expect(outcome()).toMatch(/^DeadlineError/);
});

test("keeps waiting for a response that is still arriving, even if the server reports the session as idle", async () => {
  let bytes = 500;
  const { outcome } = startWaiting(sessionState("idle", 1_500), {
    transferredBytes: () => (bytes += 10),
  });
  await vi.advanceTimersByTimeAsync(60_000);
  expect(outcome()).toBe("waiting");
});

test("waits ten seconds longer before treating a response as lost if the statement is 1 MB in size", async () => {
  const { outcome, peerQueries } = startWaiting(sessionState("idle", 20_000), { bytes: 1_000_000 });
  await vi.advanceTimersByTimeAsync(11_900);
  expect(peerQueries).toEqual([]);
  await vi.advanceTimersByTimeAsync(1_200);
  expect(outcome()).toMatch(/^DeadlineError/);
});

test("does not treat a query's response as lost after a single check finds its backend idle", async () => {
  const { outcome, settle } = startWaiting(sessionState("idle", 1_500));
  await vi.advanceTimersByTimeAsync(2_500);
  settle("answer");
  await vi.advanceTimersByTimeAsync(10_000);
  expect(outcome()).toBe("answer");
});

test("checks the server session for a lost response only while a response is overdue", async () => {
  const soon = startWaiting(sessionState("idle", 1_500));
  soon.settle("answer");
  const late = startWaiting(sessionState("working", 1_500));
  await vi.advanceTimersByTimeAsync(4_500);
  expect(soon.peerQueries).toEqual([]);
  expect(late.peerQueries).toEqual(["get_backend_state", "get_backend_state"]);
  late.settle("answer");
  await vi.advanceTimersByTimeAsync(60_000);
  expect(late.peerQueries).toHaveLength(2);
});

test("repeats a failed check after two seconds, however rare the checks are", async () => {
  const isServerDone = vi.fn<() => Promise<boolean>>().mockResolvedValue(true);
  isServerDone.mockRejectedValueOnce(new Error("Connection lost"));
  const onLost = vi.fn<() => void>();
  watchForLostResponse({ everyMs: 10_000, isServerDone, onLost });
  await vi.advanceTimersByTimeAsync(12_900);
  expect(onLost).not.toHaveBeenCalled();
  await vi.advanceTimersByTimeAsync(200);
  expect(onLost).toHaveBeenCalledOnce();
});
