// Checks the rule in docs/reference/runtimes.md, "Which queues a drain serves first".
import fc from "fast-check";
import { afterEach, expect, test, vi } from "vitest";
import { countJobs, FirstTurns, type Turn } from "../../../src/engine/claim/first-turns.js";
import type { ClaimResult } from "../../../src/engine/claim/result.js";
import { PerPool } from "../../../src/engine/slot-pools.js";
import { createRandom } from "../../../tools/crash/plan/random.js";

afterEach(() => vi.restoreAllMocks());

const RUNS = { numRuns: 1_000 };
const QUEUES = ["a", "b", "c", "d", "e", "f"];
const anyTurn = fc.record({
  queue: fc.constantFrom(...QUEUES),
  priority: fc.integer({ min: 4, max: 6 }),
  jobs: fc.oneof(fc.integer({ min: 1, max: 4 }), fc.integer({ min: 1, max: 30 })),
});
const idOf = ({ queue, priority }: Turn): string => `${queue}${priority}`;
const anyCall = fc.record({
  due: fc
    .uniqueArray(anyTurn, { selector: idOf, minLength: 1, maxLength: 8 })
    .map((turns) => turns.toSorted((a, b) => a.priority - b.priority)),
  unlimited: fc.subarray(QUEUES),
  ownSlots: fc.subarray(QUEUES, { maxLength: 1 }),
  slots: fc.integer({ min: 1, max: 12 }),
  seed: fc.nat(),
});
type Call = typeof anyCall extends fc.Arbitrary<infer T> ? T : never;

function start({ due, unlimited, ownSlots, slots, seed }: Call, remainingMs = 10_000): FirstTurns {
  vi.spyOn(Math, "random").mockImplementation(createRandom(seed).next);
  const pools = new PerPool(slots, new Map(ownSlots.map((queue) => [queue, 1])));
  return new FirstTurns({ due, remainingMs }, unlimited, pools);
}

const resultOf = (found: readonly Turn[], isFull = true) =>
  ({
    jobs: found.flatMap((turn) => Array.from({ length: turn.jobs }, () => turn)),
    isFull,
  }) as unknown as ClaimResult;

/** Plays a call in which every claim finds its jobs, and no job ends. Returns the turns in order. */
function play(call: Call): readonly Turn[] {
  const turns = start(call);
  const taken: Turn[] = [];
  while (turns.hasNext() && countJobs(taken) < call.slots) {
    const claim = turns.take(call.slots - countJobs(taken));
    expect(claim).not.toEqual([]);
    turns.recordClaim(claim, resultOf(claim), 0);
    taken.push(...claim);
  }
  return taken;
}

const listCompeting = ({ due, ownSlots }: Call): readonly Turn[] =>
  due.filter(({ queue }) => !ownSlots.includes(queue));
const isOverloaded = (call: Call): boolean => countJobs(listCompeting(call)) > call.slots;
const outranks = ({ unlimited }: Call, turn: Turn, other: Turn): boolean =>
  unlimited.includes(turn.queue) && turn.priority < other.priority;

test("there are turns only if more jobs are due than there are shared slots", () => {
  fc.assert(
    fc.property(anyCall, (call) => {
      expect(start(call).hasNext()).toBe(isOverloaded(call));
    }),
    RUNS,
  );
});

test("a queue and priority gets at most one turn, for jobs that are due and slots that are free", () => {
  fc.assert(
    fc.property(anyCall, (call) => {
      const taken = play(call);
      expect(countJobs(taken)).toBeLessThanOrEqual(call.slots);
      expect(new Set(taken.map(idOf)).size).toBe(taken.length);
      for (const turn of taken) {
        const due = listCompeting(call).find((each) => idOf(each) === idOf(turn));
        expect(turn.jobs).toBeGreaterThan(0);
        expect(turn.jobs).toBeLessThanOrEqual(due?.jobs ?? 0);
      }
    }),
    RUNS,
  );
});

test("without more urgent jobs, every due queue gets a slot, or every slot goes to another queue", () => {
  const amongEquals = anyCall.filter((call) => {
    const due = listCompeting(call);
    return isOverloaded(call) && !due.some((a) => due.some((b) => outranks(call, a, b)));
  });
  fc.assert(
    fc.property(amongEquals, (call) => {
      const due = listCompeting(call);
      const taken = play(call);
      expect(taken).toHaveLength(Math.min(due.length, call.slots));
      const fitting = due.filter(({ jobs }) => jobs + due.length - 1 <= call.slots);
      const firstChoices = fitting.length > 0 ? fitting : due;
      expect(firstChoices.map(idOf)).toContain(taken.map(idOf)[0]);
    }),
    RUNS,
  );
});

test("more urgent jobs of a queue without limits go first", () => {
  fc.assert(
    fc.property(anyCall, (call) => {
      const taken = play(call);
      for (const [index, turn] of taken.entries()) {
        const urgent = listCompeting(call).filter((other) => outranks(call, other, turn));
        expect(taken.slice(0, index).map(idOf)).toEqual(expect.arrayContaining(urgent.map(idOf)));
      }
    }),
    RUNS,
  );
});

test("if there are more due queues than slots, none is always left out", () => {
  const due = QUEUES.map((queue) => ({ queue, priority: 5, jobs: 20 }));
  const calls = Array.from({ length: 50 }, (_, seed) => seed).map((seed) =>
    play({ due, unlimited: ["a", "b", "c"], ownSlots: [], slots: 2, seed }),
  );
  expect(new Set(calls.flat().map(({ queue }) => queue))).toEqual(new Set(QUEUES));
});

test("the turns end, and stay within the free slots, whatever the claims find", () => {
  const anyClaim = fc.record({
    free: fc.integer({ min: 1, max: 12 }),
    served: fc.nat({ max: 3 }),
    others: fc.array(anyTurn, { maxLength: 2 }),
    isFull: fc.boolean(),
  });
  // A claim is repeated at most once for each queue and priority, and once for each limited queue.
  const maxClaims = 8 + QUEUES.length * 3 + QUEUES.length;
  fc.assert(
    fc.property(anyCall, fc.array(anyClaim, { minLength: 1 }), (call, claims) => {
      const turns = start(call);
      for (let count = 0; turns.hasNext(); count += 1) {
        expect(count).toBeLessThan(maxClaims);
        const { free, served, others, isFull } = claims[
          count % claims.length
        ] as (typeof claims)[0];
        const claim = turns.take(free);
        expect(countJobs(claim)).toBeLessThanOrEqual(free);
        turns.recordClaim(claim, resultOf([...claim.slice(0, served), ...others], isFull), 0);
      }
      expect(turns.take(0)).toEqual([]);
    }),
    RUNS,
  );
});

test.each([
  [10_000, 500],
  [60_000, 1_800],
])("in a call of %i ms, the turns end once their claims have taken %i ms", (callMs, allowedMs) => {
  const due = QUEUES.map((queue) => ({ queue, priority: 5, jobs: 20 }));
  const turns = start({ due, unlimited: [], ownSlots: [], slots: 12, seed: 1 }, callMs);
  const hasNextAfter = (tookMs: number): boolean => {
    const claim = turns.take(12);
    turns.recordClaim(claim, resultOf(claim), tookMs);
    return turns.hasNext();
  };
  expect([allowedMs - 1, 2].map(hasNextAfter)).toEqual([true, false]);
});

/** Plays a call in which the first claim from each queue finds nothing. Returns the claims' queues. */
function playWithOverrides(call: Call, claimMs: number): readonly string[] {
  const turns = start({ ...call, unlimited: [], ownSlots: [] });
  const asked: string[] = [];
  let free = call.slots;
  while (turns.hasNext() && free > 0) {
    const claim = turns.take(free);
    const found = claim.filter(({ queue }) => asked.includes(queue));
    asked.push(...claim.map(({ queue }) => queue));
    turns.recordClaim(claim, resultOf(found), claimMs);
    free -= countJobs(found);
  }
  return asked;
}

test("retried claims take no time from another queue's turn, and at most as much as the turns", () => {
  const due = Array.from({ length: 20 }, (_, i) => ({ queue: `q${i}`, priority: 5, jobs: 100 }));
  fc.assert(
    fc.property(anyCall, fc.integer({ min: 1, max: 600 }), (call, claimMs) => {
      const asked = playWithOverrides({ ...call, due, slots: 60 }, claimMs);
      const claimsInTime = Math.floor(500 / claimMs);
      const turnsInTime = Math.min(claimsInTime + 1, due.length);
      expect(new Set(asked).size).toBeGreaterThanOrEqual(turnsInTime);
      expect(asked).toHaveLength(turnsInTime + Math.min(claimsInTime, due.length));
    }),
    RUNS,
  );
});
