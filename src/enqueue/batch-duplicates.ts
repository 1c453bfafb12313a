import { isObject } from "../options/option-checks.js";
import type { NewJob } from "../row/insert.js";

/** The jobs of a batch that repeat an earlier job. */
export interface BatchDuplicates {
  /** The jobs without repetitions, in order. */
  readonly unique: readonly NewJob[];
  /** For each job of the batch, the index in `unique` of the job that stands for it. */
  readonly placeOf: readonly number[];
  /** The indexes of jobs that repeat an idempotency key with another input. */
  readonly conflicts: readonly number[];
}

/**
 * Finds the jobs of a batch that share a name and an idempotency key, and debounced jobs that share
 * an ordering key. Of debounced jobs, the last one counts.
 */
export function findDuplicates(jobs: readonly NewJob[]): BatchDuplicates {
  const unique: NewJob[] = [];
  const conflicts: number[] = [];
  const places = new Map<string, number>();
  const lastOfKey = new Map<string, number>();
  const add = (job: NewJob): number => {
    if (job.orderingKey !== null) lastOfKey.set(orderOf(job), unique.length);
    return unique.push(job) - 1;
  };
  const placeOf = jobs.map((job, index) => {
    if (job.maxDelayMs !== null) {
      // It replaces only the last job of its ordering key, so that it does not overtake a job in
      // between.
      const last = lastOfKey.get(orderOf(job));
      if (last === undefined || unique[last]?.name !== job.name) return add(job);
      unique[last] = job;
      return last;
    }
    if (job.idempotencyKey === null) return add(job);
    // A name contains no NUL, so the NUL separates name and key.
    const identity = `${job.name}\0${job.idempotencyKey}`;
    const place = places.get(identity) ?? unique.length;
    const first = unique[place];
    if (first === undefined) {
      places.set(identity, add(job));
    } else if (!sameInput(first, job)) conflicts.push(index);
    return place;
  });
  return { unique, placeOf, conflicts };
}

const orderOf = ({ queue, orderingKey }: NewJob): string => `${queue}\0${orderingKey}`;

/** Compares two inputs as the database does: the order of keys does not count. */
function sameInput(a: NewJob, b: NewJob): boolean {
  const [left, right] = [a.input ?? a.payload, b.input ?? b.payload];
  return left === right || canonicalText(left) === canonicalText(right);
}

const canonicalText = (json: string): string =>
  JSON.stringify(JSON.parse(json), (_, value: unknown) =>
    isObject(value) && !Array.isArray(value) ? sorted(value) : value,
  );

const sorted = (value: object): object =>
  Object.fromEntries(Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1)));
