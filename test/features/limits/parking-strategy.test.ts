import fc from "fast-check";
import { expect, test } from "vitest";
import type { KeyBacklogId } from "../../../src/features/limits/per-key/backlog-sql.js";
import {
  createParkingSchedule,
  type ParkingSchedule,
} from "../../../src/features/limits/per-key/parking.js";

const POLL_MS = 5_000;

const event = fc.record({
  atMs: fc.nat(20_000),
  closedMs: fc.integer({ min: 1, max: 20_000 }),
  by: fc.constantFrom("this worker", "another worker"),
});

const backlogId = (key: string): KeyBacklogId => [5, key, "note"];

/** For each parked limit key: when it becomes available, and the deadline for unparking it. */
type ParkedKeys = Map<string, { readonly availableAtMs: number; readonly unparkByMs: number }>;

/** Simulates the server's response to the next park/unpark statement. */
function simulateParking(schedule: ParkingSchedule, parked: ParkedKeys, nowMs: number): void {
  const sent = schedule.next(nowMs);
  const found = sent.page === undefined ? [] : [...parked.keys()];
  const visits: [KeyBacklogId, number][] = [];
  for (const key of new Set([...found, ...sent.backlogs.map(([, name]) => name)])) {
    const inMs = (parked.get(key)?.availableAtMs ?? 0) - nowMs;
    if (inMs > 0) visits.push([backlogId(key), inMs]);
    else parked.delete(key);
  }
  const result = { visits, nextPage: null, found: found.length, readMs: 1 };
  schedule.onResult(sent, { ...result, hasUnparked: false }, nowMs);
}

test("jobs delayed by a rate limit become claimable within one poll interval after the limit allows them", () => {
  fc.assert(
    fc.property(fc.array(event, { maxLength: 8 }), (events) => {
      const schedule = createParkingSchedule(POLL_MS);
      const parked: ParkedKeys = new Map();
      let isLate = false;
      for (let nowMs = 0; nowMs < 60_000; nowMs += 100) {
        const backlogsToPark: KeyBacklogId[] = [];
        for (const [index, { atMs, closedMs, by }] of events.entries()) {
          if (atMs - (atMs % 100) !== nowMs) continue;
          const availableAtMs = nowMs + closedMs;
          const knownMs = by === "this worker" ? nowMs : nowMs + POLL_MS;
          parked.set(`${index}`, {
            availableAtMs,
            unparkByMs: Math.max(availableAtMs, knownMs) + 100,
          });
          if (by === "this worker") backlogsToPark.push(backlogId(`${index}`));
        }
        schedule.onClaim(
          {
            backlogsToPark,
            hasParkedJobs: schedule.shouldCheckParked(nowMs) ? parked.size > 0 : null,
          },
          nowMs,
        );
        if (schedule.dueMs() <= nowMs) simulateParking(schedule, parked, nowMs);
        isLate ||= [...parked.values()].some(({ unparkByMs }) => unparkByMs < nowMs);
      }
      expect([isLate, schedule.dueMs(), schedule.hasWork()]).toEqual([false, Infinity, false]);
    }),
  );
});

test("a limit change brings forward the next check of rate-limited keys", () => {
  const schedule = createParkingSchedule(POLL_MS);
  schedule.onClaim({ hasParkedJobs: true }, 0);
  const result = { visits: [], nextPage: null, found: 1, readMs: 200, hasUnparked: false };
  schedule.onResult(schedule.next(0), result, 0);
  expect([schedule.dueMs(), schedule.hasWork(), schedule.shouldCheckParked(9_000)]).toEqual([
    8_000,
    false,
    true,
  ]);
  schedule.sweepSoon();
  expect([schedule.dueMs(), schedule.hasWork()]).toEqual([1_800, true]);
});

test("claims briefly stop checking for jobs hidden by a rate limit after finding none", () => {
  const schedule = createParkingSchedule(POLL_MS);
  expect([schedule.shouldCheckParked(0), schedule.shouldCheckParked(1)]).toEqual([true, true]);
  schedule.onClaim({ hasParkedJobs: false }, 0);
  schedule.onClaim({ hasParkedJobs: null }, 999);
  expect([schedule.shouldCheckParked(999), schedule.shouldCheckParked(1_000)]).toEqual([
    false,
    true,
  ]);
  schedule.sweepSoon();
  expect(schedule.shouldCheckParked(1)).toBe(true);
});

test("does not retry excluding a rate-limited key's jobs from claims early if there were too many to update", () => {
  const schedule = createParkingSchedule(POLL_MS);
  const backlog: KeyBacklogId = [5, "a", "note"];
  schedule.onClaim({ backlogsToPark: [backlog] }, 0);
  const result = { nextPage: null, found: 0, readMs: 1, hasUnparked: false };
  schedule.onResult(schedule.next(0), { ...result, visits: [[backlog, 60_000, true]] }, 0);
  schedule.onClaim({ backlogsToPark: [backlog] }, 100);
  expect(schedule.dueMs()).toBe(60_000);
});
