/** The limits of limit keys, and what the jobs of the queue with rates do to them. */

/** More than 20 limit keys that wait at once, so that their jobs are set aside. */
export const TENANTS = 30;

/** The limit key of a job of that queue. */
export const tenantOf = (no: number): string => `tenant ${no % TENANTS}`;

/** The rate of the whole queue. */
export const QUEUE_RATE = { count: 50, perMs: 1_000 } as const;

/** The limit of one tenant. */
export interface TenantLimit {
  readonly running: number;
  readonly starts: { readonly count: number; readonly perMs: number };
}

/** The window of each tenant's rate, in milliseconds. */
export const TENANT_PER_MS = 2_000;

const tenantLimit = (running: number, count: number): TenantLimit => ({
  running,
  starts: { count, perMs: TENANT_PER_MS },
});

/** How many jobs of a limit key may run at once, in any queue. */
export const PLACES = 2;

/** The limit of a tenant in the code. */
export const TENANT_LIMIT = tenantLimit(PLACES, 3);

/** The limit that the enqueue of an `upgrading` job gives to its tenant: each part is lowered for some, and raised for others. */
export const changedLimitOf = (no: number): TenantLimit =>
  tenantLimit(no % 3 === 0 ? 3 : 1, no % 4 === 0 ? 5 : 2);

/** Of the `holding` jobs, each with a number that this divides holds the whole queue. */
export const HOLDS_QUEUE_EVERY = 4;
