import { batchSizesOf, type CheckedHandlers } from "../attempt/check-handlers.js";
import { type ClaimRoom, NO_ROOM } from "../claim/claim-room.js";
import { type BatchRoom, type BatchSizes, createBatchRoom } from "./batch-room.js";
import { createPrefetch, type Prefetch } from "./prefetch.js";

/** How many jobs a worker takes: one for each slot, those that it prefetches, and those that fill its handler batches. */
export interface Capacity {
  readonly concurrency: number;
  readonly batchSizes: BatchSizes;
  readonly prefetch: Prefetch;
  readonly batchRoom: BatchRoom;
  /** Reserves room for so many jobs that a claim may bring; what it returns gives that back, once. */
  reserve(jobs: number): () => void;
  /** The room that no claim has reserved, while so many slots are free and so many jobs wait for one. */
  room(free: number, waiting: number, holdsSuspectedCrasher: boolean): ClaimRoom;
  /** How many jobs one claim may ask for, at present. */
  mostClaimed(): number;
}

/** Creates the capacity of a worker that holds no job. */
export function createCapacity(
  handlers: CheckedHandlers,
  sizes: Parameters<typeof createPrefetch>[0],
): Capacity {
  const { concurrency } = sizes;
  const batchSizes = batchSizesOf(handlers);
  const prefetch = createPrefetch(sizes);
  const batchRoom = createBatchRoom(batchSizes, prefetch.most);
  let reserved = 0;
  return {
    concurrency,
    batchSizes,
    prefetch,
    batchRoom,
    reserve(jobs) {
      let held = jobs;
      reserved += held;
      return () => {
        reserved -= held;
        held = 0;
      };
    },
    room: (free, waiting, holdsSuspectedCrasher) =>
      batchRoom.with({
        free: Math.max(0, free - reserved),
        prefetch: prefetch.room(waiting + Math.max(0, reserved - free)),
        holdsSuspectedCrasher,
      }),
    mostClaimed() {
      const empty = { ...NO_ROOM, free: concurrency, prefetch: prefetch.room(0) };
      return concurrency + batchRoom.with(empty).prefetch;
    },
  };
}
