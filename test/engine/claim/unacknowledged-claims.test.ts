import { expect, test } from "vitest";
import {
  createOrphanReleaser,
  type OrphanReleaserOptions,
} from "../../../src/engine/claim/orphaned-leases.js";
import type { ClaimRequest, QueuePriority } from "../../../src/engine/claim/request.js";
import { pair, request } from "../../support/loops.js";
import { waitUntil } from "../../support/wait-until.js";
import { autoStartingTasks } from "../../support/worker-context.js";

const createTracker = (overrides: Partial<OrphanReleaserOptions>) =>
  createOrphanReleaser({
    tasks: autoStartingTasks(),
    find: async () => [],
    isKnownToWorker: () => false,
    release: async () => undefined,
    awaitInFlightClaims: async () => undefined,
    onAllReleased: () => undefined,
    onError: () => undefined,
    ...overrides,
  });

/**
 * Returns the index ranges that are searched for orphaned leases after a claim's response is lost.
 */
async function getSearchedRanges(
  overrides: Partial<ClaimRequest>,
): Promise<readonly QueuePriority[]> {
  let searched: readonly QueuePriority[] = [];
  const claims = createTracker({
    async find(pairs) {
      searched = pairs;
      return [];
    },
  });
  claims.add({ ...request, ...overrides });
  await waitUntil("the search has finished", claims.isEmpty);
  return searched;
}

test("after a claim's response is lost, searches the whole index range of that claim for the jobs it leased", async () => {
  const everywhere = [pair, { ...pair, cursor: null }];
  expect(await getSearchedRanges({})).toEqual([pair]);
  expect(await getSearchedRanges({ ids: [7] })).toEqual(everywhere);
  const scan = { lookbackMs: 10_000, exclusive: false, maxPoisonSuspects: 1 };
  expect(await getSearchedRanges({ scan })).toEqual(everywhere);
});

test("releasing the jobs of a lost claim response spares a job that another claim has just delivered", async () => {
  const leasedIds = new Set<number>();
  const given: number[] = [];
  const claims = createTracker({
    find: async () => [1, 2, 3].map((id) => ({ id, leaseVersion: 1, claimedUs: 0 })),
    // Job 2 arrives with a claim that was in flight during the search.
    awaitInFlightClaims: async () => void leasedIds.add(2),
    isKnownToWorker: ({ id }) => leasedIds.has(id),
    release: async (attempts) => void given.push(...attempts.map(({ id }) => id)),
  });
  claims.add(request);
  await waitUntil("the orphaned jobs are released", claims.isEmpty);
  expect(given).toEqual([1, 3]);
});

test("retries the search for jobs leased by a lost claim response until it succeeds or their leases expire", async () => {
  const errors: number[] = [];
  let searches = 0;
  const createFailingTracker = (succeeds: (search: number) => boolean) =>
    createTracker({
      async find() {
        searches += 1;
        if (succeeds(searches)) return [];
        throw Object.assign(new Error("too long"), { code: "57014" });
      },
      onError: (_, retryInMs) => void errors.push(retryInMs),
    });
  const first = createFailingTracker((search) => search === 2);
  first.add(request);
  await waitUntil("the search has succeeded", first.isEmpty);
  expect([searches, errors.length]).toEqual([2, 1]);
  const second = createFailingTracker(() => false);
  second.add({ ...request, leaseMs: 100 });
  await waitUntil("the leases have expired", second.isEmpty);
  expect(errors.length).toBeGreaterThan(1);
});
