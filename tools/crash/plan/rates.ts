/** The per-key limits and rate limits of the test workload. */

/** More than 20 limit keys must be waiting at once for the worker to park their jobs. */
export const TENANT_COUNT = 30;

/** The limit key of a job in the rate-limited queue. */
export const tenantKeyFor = (no: number): string => `tenant ${no % TENANT_COUNT}`;

/** The rate of the whole queue. */
export const QUEUE_RATE = { count: 50, per: { milliseconds: 1_000 } } as const;

export interface TenantLimit {
  readonly running: number;
  readonly starts: { readonly count: number; readonly per: { readonly milliseconds: number } };
}

/** The window of each tenant's rate, in milliseconds. */
export const TENANT_WINDOW_MS = 2_000;

const tenantLimit = (running: number, count: number): TenantLimit => ({
  running,
  starts: { count, per: { milliseconds: TENANT_WINDOW_MS } },
});

/** How many jobs of a limit key may run at once, in any queue. */
export const MAX_RUNNING_PER_KEY = 2;

/** A tenant's default limit, before any override. */
export const TENANT_LIMIT = tenantLimit(MAX_RUNNING_PER_KEY, 3);

/**
 * The override set when an `upgrading` job is enqueued. Some raise the limits, others lower them.
 */
export const limitOverrideFor = (no: number): TenantLimit =>
  tenantLimit(no % 3 === 0 ? 3 : 1, no % 4 === 0 ? 5 : 2);

/**
 * A `holding` job whose number is a multiple of this throttles the whole queue, not just its key.
 */
export const THROTTLE_QUEUE_EVERY = 4;
