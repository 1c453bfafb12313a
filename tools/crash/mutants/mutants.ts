import type { Mutant } from "./mutant.js";
import type { InterleavingMutant } from "./step-mutants.js";

const WITH_WORKER_CONNECTION = [
  "{ «getQueueRole» }: GuardedTransactionOptions",
  "getQueueRole, workerConnection",
] as const;

/** Records the idempotency key in a separate statement, one second before the transaction ends. */
const RECORD_KEY_EARLY_CODE = `
  if (leased.job?.idempotencyKey) await workerConnection.run({ name: "mutant_key", values: [leased.job.id], text:
    'insert into public.queue_processed_keys (name, idempotency_key, job_id, input_hash, processed_at) ' +
    'select name, idempotency_key, id, input_hash, statement_timestamp() from public.queue_jobs ' +
    'where id = $1::bigint and idempotency_key is not null on conflict do nothing' })
    .then(() => new Promise((resolve) => setTimeout(resolve, 1000)));`;

/** Mutants of fencing and atomicity. One run at level T0 must catch each. */
export const FENCE_MUTANTS: readonly Mutant[] = [
  {
    name: "a commit completes its job without checking the lease version",
    changes: [['SET_RESULT_AND_PROGRESS : ""} where id = $id::bigint «and ${FENCE}»', ""]],
    expects: ["F1", "I6", "I3"],
  },
  {
    name: "the worker settles jobs without checking the lease version",
    changes: [["and ${batchFenceSql(kind)}", ""]],
    expects: ["F1", "I3", "I6"],
  },
  {
    name: "a lease is renewed without checking the lease version",
    changes: [
      ['where id = item.id «and ${fenceSql("item.version", "item.claimed_us")}»', ""],
      ['and ${fenceSql("lease.version", "lease.claimed_us")}', ""],
    ],
    expects: ["F1"],
  },
  {
    name: "output flushes are not fenced",
    changes: [
      [
        'IS_CURRENT_ATTEMPT_SQL = `id = item.id «and ${fenceSql("item.version", "item.claimed_us")}»',
        "",
      ],
    ],
    expects: ["O2"],
  },
  {
    name: "a scan reclaims running jobs whose lease is valid",
    changes: [["((select may_scan from scan_lock) and ${HAS_RECOVERABLE_LEASE})", "true"]],
    expects: ["F2"],
  },
  {
    name: "effect and completion are two transactions",
    changes: [
      WITH_WORKER_CONNECTION,
      ["work.guard(«withQueueRole(link, hasAppRole, run)», result)", "workerConnection"],
    ],
    expects: ["I6", "I3"],
  },
];

/** Mutants that may take a few runs at level T0 to catch. */
export const OTHER_MUTANTS: readonly Mutant[] = [
  {
    name: "the processed key is recorded outside of the transaction",
    changes: [
      WITH_WORKER_CONNECTION,
      ["«if» (link.runBeforeCommit === undefined)", `${RECORD_KEY_EARLY_CODE} if`],
      ["idempotency_key is null or exists (select from recorded)", "true"],
    ],
    expects: ["I3", "I11"],
  },
  {
    name: "a commit is accepted after its lease has expired",
    changes: [["«and ${hasLiveLease()}» returning id${recordsKey", ""]],
    expects: ["F1"],
  },
  {
    name: "an expired lease is renewed",
    changes: [["«and (${hasLiveLease()} or item.is_strict)» for no key update skip locked", ""]],
    expects: ["F1"],
  },
  {
    name: "a worker reclaims its own jobs when their leases expire",
    changes: [["id <> all($leased_ids::text::bigint[])", "$leased_ids::text is not null"]],
    expects: ["F3"],
  },
  {
    name: "a reclaim does not increment the lease version",
    changes: [
      [
        '"lease_until is not null")}, «${setNewLease("$worker")}»',
        "locked_by = $worker, started_at = statement_timestamp()",
      ],
    ],
    expects: ["F1", "I9"],
  },
  {
    name: "attempts are counted at the failure, not at the claim",
    changes: [
      ["attempts = attempts + 1, lease_until", "lease_until"],
      ["attempts = attempts + (${MAY_RUN_AGAIN})::int", "attempts = attempts"],
    ],
    expects: ["I9", "I5"],
  },
  {
    name: "a job with no attempts left runs again",
    changes: [
      ["attempts < max_attempts and cancel_requested_at", "cancel_requested_at"],
      // Jobs with a follow-up fail through a separate code path.
      ["attempts >= max_attempts and cancel_requested_at is null and name", "false and name"],
      [
        "attempts = attempts + (${MAY_RUN_AGAIN})::int",
        "attempts = least(attempts + (${MAY_RUN_AGAIN})::int, max_attempts)",
      ],
    ],
    expects: ["I5", "I9"],
  },
  {
    name: "lease expiry uses the client's clock",
    changes: [
      [
        "«statement_timestamp()» + interval '1 millisecond' * coalesce((${byName}",
        "to_timestamp($client_ms::float8 / 1000)",
      ],
      ["    worker: request.workerId,", "    worker: request.workerId, client_ms: Date.now(),"],
      ["«worker: workerId,» lease_ms: leaseMs,", "worker: workerId, client_ms: Date.now(),"],
    ],
    expects: ["I12", "F1", "F2"],
  },
  {
    name: "neither renewals nor polls report cancel requests",
    changes: [
      ["where cancel_requested_at is not null", "where false"],
      ["where id = leased.id and «cancel_requested_at is not null»", "false"],
    ],
    expects: ["C1"],
    faults: ["cancel"],
  },
  {
    name: "finished jobs stay in the map of leased jobs",
    changes: [
      ["if (this.#byId.get(leased.job.id) === leased) this.#byId.delete(leased.job.id);", ""],
    ],
    // A leaked poison suspect also stops the worker from claiming another, which violates I12.
    expects: ["I15", "I12"],
  },
  {
    name: "leased jobs leak into an extra list",
    changes: [
      ["readonly #byId = new Map<number, LeasedJob>();", "readonly #byId = new Map(); #kept = [];"],
      ["byId.set(job.id, leased);", "byId.set(job.id, leased); this.#kept.push(leased);"],
    ],
    expects: ["I15"],
  },
  {
    name: "an idle worker polls as often as a busy one",
    changes: [["Math.min(«withJitter(pollIntervalMs)», maxDelayMs);", "withJitter(10)"]],
    expects: ["I15"],
  },
  {
    name: "claims do not lock the rows that they select",
    changes: [
      ["«for no key update skip locked»`; function plainClaimCtes", ""],
      [
        "< 2 order by available_at, id limit ${shape.capacity.readLimit} «for no key update skip locked»",
        "",
      ],
      [">= 2 order by available_at, id limit 1 «for no key update skip locked»", ""],
    ],
    expects: ["F2"],
  },
  {
    name: "a handler error does not consume an attempt",
    changes: [["(leased, error, { batch }), delayMs, «isUncounted», }", "isUncounted: true"]],
    expects: ["I12", "I5"],
  },
  {
    name: "a batch of outcomes is dropped on a transient error",
    changes: [["setBuffered([...batch, ...buffered]);", ""]],
    expects: ["I12"],
    // No kills: the job would be reclaimed once its worker died, masking the bug.
    faults: ["cut", "fin", "reply-lost", "terminate", "restart"],
  },
  {
    name: "checked-out app connections have no error listener",
    changes: [
      ['watchedClients.add(client); «client.on("error",»', 'void (() => client).call("error",'],
    ],
    expects: ["I13", "I14"],
  },
  {
    name: "the worker's own connections have no error listener",
    changes: [['client.on("error", handleDisconnect);', ""]],
    expects: ["I13", "I14"],
  },
  {
    name: "statements have no deadline",
    changes: [
      ["withTimer(ms, promise, (_, reject) =>", "withTimer(Infinity, promise, (_, reject) =>"],
      [
        "return await Promise.race([response, lost]);",
        "lost.catch(() => undefined); return await response;",
      ],
    ],
    expects: ["L1", "I12"],
    faults: ["half-open", "swallow"],
  },
  {
    name: "the claim loop ends at its first error",
    changes: [['options.onError("claim",', 'isStopped = true; options.onError("claim",']],
    expects: ["L1", "I12"],
  },
  {
    name: "a claim takes jobs that are blocked by their ordering key",
    changes: [["${pair}.priority and «${isReady()}»", "finished_at is null"]],
    expects: ["I8", "I9"],
  },
  {
    name: "the next job of an ordering key is never unblocked",
    changes: [["«context.tasks.add({» name: UNBLOCK_TASK", "((_) => ({ wake() {} }))({"]],
    expects: ["I12"],
  },
  {
    name: "two jobs of one ordering key are unblocked at once",
    changes: [['where (${firstJobOfKeySql("input_keys.queue", "input_keys.key", 0)}) is null', ""]],
    expects: ["I14", "I12"],
  },
];

/** Mutants that need a cancel between two specific statements, which random runs rarely produce. */
export const CANCEL_MUTANTS: readonly InterleavingMutant[] = [
  {
    name: "a failed attempt is retried despite a cancel request",
    changes: [["${setStatus(«statusOrCancelled(status)»)}, lease_until = null", "status"]],
    expects: ["C1"],
    scenario: "retry vs. cancel and requeue",
  },
];
