/** The arrays of jobs that a batch handler gets. In JavaScript, it may sort or empty them. */
import type { Batch } from "./member.js";

/**
 * Returns the batch in the order of the copy that the app got, and may have sorted. If the app has
 * taken jobs off its copy, they still belong to the batch.
 */
export function inOrderOf(copy: Batch, batch: Batch): Batch {
  const kept = new Set(copy);
  return copy.length === batch.length && batch.every((each) => kept.has(each)) ? [...copy] : batch;
}

export interface JobList {
  /** The handler's own copy of the batch. */
  readonly jobs: Batch;
  /** Orders what the handler returned by the jobs' `index`. Undefined if its order is unknown. */
  readonly toResultsByIndex: (returned: readonly unknown[]) => readonly unknown[] | undefined;
}

/**
 * Once a handler has sorted `jobs`, its results may be in either order. Only for an unchanged array
 * from `jobs.map` is it certain which job each belongs to, so that method notes it.
 */
export function createJobList(members: Batch): JobList {
  const jobs = [...members];
  const mapped = new WeakMap<object, { readonly order: Batch; readonly values: unknown[] }>();
  const map: Batch["map"] = (...args) => {
    const order = [...jobs];
    const values = order.map(...args);
    mapped.set(values, { order, values: [...values] });
    return values;
  };
  return {
    jobs: Object.defineProperty(jobs, "map", { value: map }),
    toResultsByIndex(returned) {
      const { order, values = [] } = mapped.get(returned) ?? {};
      if (order === undefined || returned.some((value, at) => !Object.is(value, values[at])))
        return inOrderOf(jobs, members).every((job, at) => job === members[at])
          ? returned
          : undefined;
      const results: unknown[] = [];
      for (const [at, { index }] of order.entries()) results[index] = returned[at];
      return results;
    },
  };
}
