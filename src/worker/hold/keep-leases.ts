import type { Connection } from "../../postgres/connection.js";
import { renewLeases } from "../../queries/claim/renew-leases.js";
import type { WorkerSetup } from "../context.js";
import type { Holdings } from "./holdings.js";
import { createLeaseKeeper, type LeaseKeeper } from "./lease-keeper.js";

export interface KeepLeasesOptions extends Pick<WorkerSetup, "tables" | "emit"> {
  readonly holdings: Holdings;
  readonly renewal: Connection;
  readonly report: (statement: string, error: unknown, retryInMs: number) => void;
}

/** Creates the lease keeper of a worker, with its statement. */
export function keepLeases({
  tables,
  holdings,
  renewal,
  emit,
  report,
}: KeepLeasesOptions): LeaseKeeper {
  const renew = renewLeases(tables);
  return createLeaseKeeper({
    held: holdings.all,
    renew: (held) => renew(renewal, held),
    onExpired: holdings.expire,
    onTimedOut: holdings.timeOut,
    onCancelled: holdings.cancel,
    isIdle: holdings.isEmpty,
    onTick: holdings.freeUp,
    onJump: renewal.renew,
    onError: (error, retryInMs) => report("renew", error, retryInMs),
    emit,
  });
}
