import { readError } from "../../base/read-error.js";
import { jittered, monotonicMs } from "../../base/time.js";
import type { ClaimAnswer } from "../../engine/claim/answer.js";
import { UncheckedClaimError } from "../../engine/claim/request.js";
import type { RefusedJobs, WorkerContext, WorkerFeature } from "../../engine/context.js";
import type { DueDuty } from "../../engine/next-due.js";
import { hasOrderRules } from "./define.js";
import { checkOrder } from "./sql.js";
import { type Claims, type OrderingKey, unblockHeads } from "./unblock-sql.js";

/**
 * Sees to it that a job that waits for an earlier one of its ordering key comes to
 * run: at once when that one ends here, and by a search through all keys for
 * whatever else ended it, and for jobs that were committed too late to be seen.
 */
export interface OrderingWorker extends WorkerFeature {
  /** Frees the next job of this ordering key, if none is before it. */
  unblock(key: OrderingKey): void;
}

/** A worker whose jobs have ordering keys searches all keys once in so many polls. */
const POLLS_PER_SEARCH = 10;
/** How often any other worker searches, in milliseconds: a deploy may have taken the keys from the definitions. */
const RARE_SEARCH_MS = 60_000;
/** So many keys go in one statement. */
const BATCH = 1_000;
/** A job that was enqueued behind the one that ended may not have been committed then: its key is looked at again so much later. */
const AGAIN_MS = 200;
/** Where somebody is at a key, which may be rolled back, the next search comes after this share of the interval. */
const SOON_SHARE = 0.1;
/** Searches that find nothing use at most a tenth of the time, and follow each other so many milliseconds apart. */
const REST = 9;
const MIN_REST_MS = 50;

/** Keys that go in one statement. */
interface Batch {
  /** Of jobs that have just ended. */
  readonly ended: readonly OrderingKey[];
  /** Looked at before. */
  readonly again: readonly OrderingKey[];
}

const NONE: Batch = { ended: [], again: [] };

/** Adds the duty for ordering keys. */
export function orderingWorker(
  context: WorkerContext,
  heads = unblockHeads(context.tables, hasOrderRules(context.jobs)),
): OrderingWorker {
  const { jobs, names, over, loops, capacity } = context;
  const usesKeys = names.some((name) => jobs[name]?.orderingKey !== undefined);
  const intervalMs = usesKeys ? context.settings.pollIntervalMs * POLLS_PER_SEARCH : RARE_SEARCH_MS;
  /** Keys to look at now. */
  let keys = new Map<string, OrderingKey>();
  /** Keys to look at once more, the first of them first. */
  const later: { readonly key: OrderingKey; readonly dueMs: number }[] = [];
  /** Behind which key the search goes on; null: it begins anew. */
  let cursor: OrderingKey | null = null;
  let searchAtMs = 0;
  /** How long after this search the next one begins, unless it is to rest for longer. */
  let pauseMs = 0;
  /** When a search may follow the last one, whoever asks for it. */
  let restedAtMs = 0;
  let hasJustSearched = false;
  /** How far a search is that does not rest, since somebody waits for its end. */
  let hurried: "asked" | "searching" | undefined;
  let isFreeing = false;

  const add = (key: OrderingKey): void => void keys.set(`${key.queue}\0${key.key}`, key);

  /** How this worker claims, so that it finds what it frees. One claim may be under way, and another may leave before that is written. */
  const claims = (): Claims => ({
    pairs: loops.pairs(),
    names,
    inFront: 2 * capacity.mostClaimed(),
  });

  const dueAgain = (nowMs: number): readonly OrderingKey[] => {
    const due = later.findIndex(({ dueMs }) => dueMs > nowMs);
    const count = Math.min(BATCH, due < 0 ? later.length : due);
    return later.splice(0, count).map(({ key }) => key);
  };

  const takeBatch = (nowMs: number): Batch => {
    const again = dueAgain(nowMs);
    const ended = [...keys.values()].slice(0, BATCH - again.length);
    keys = new Map([...keys].slice(ended.length));
    return { ended, again };
  };

  /** Each key is looked at twice at most: whatever takes longer the search finds. */
  const free = async ({ ended, again }: Batch): Promise<void> => {
    isFreeing = ended.length > 0;
    const answer = await heads.ofKeys(over("aside"), [...ended, ...again], claims()).finally(() => {
      isFreeing = false;
    });
    if (answer.freed > 0) loops.expect(monotonicMs());
    const isNew = new Set(ended);
    const dueMs = monotonicMs() + AGAIN_MS;
    later.push(...answer.again.filter((key) => isNew.has(key)).map((key) => ({ key, dueMs })));
  };

  const search = async (): Promise<void> => {
    const sentAtMs = monotonicMs();
    if (hurried === "asked") {
      hurried = "searching";
      cursor = null;
    }
    // Whoever asks from now on is to have another one: this one may not see what that is for.
    if (cursor === null) pauseMs = jittered(intervalMs);
    const range = { after: cursor, limit: BATCH };
    const { seen, freed, held, next } = await heads.search(over("aside"), range, claims());
    const nowMs = monotonicMs();
    cursor = next;
    if (next === null && hurried === "searching") hurried = undefined;
    if (held > 0) pauseMs = Math.min(pauseMs, jittered(intervalMs * SOON_SHARE));
    // After a large import there is much to do, and it is found.
    restedAtMs =
      freed > seen / 2 || hurried !== undefined
        ? nowMs
        : nowMs + Math.max(MIN_REST_MS, (nowMs - sentAtMs) * REST);
    searchAtMs = next === null ? Math.max(restedAtMs, nowMs + pauseMs) : restedAtMs;
    if (freed > 0) loops.expect(monotonicMs());
  };

  /** Sends one statement, or tells how long until there is one to send. */
  const run = async (): Promise<number> => {
    const nowMs = monotonicMs();
    const isSearchDue = nowMs >= searchAtMs || hurried !== undefined;
    // By turns: under load there is always a key to look at, and after an import always one to be found.
    const batch = isSearchDue && !hasJustSearched ? NONE : takeBatch(nowMs);
    const hasKeys = batch.ended.length + batch.again.length > 0;
    hasJustSearched = isSearchDue && !hasKeys;
    if (hasJustSearched) await search();
    else if (!hasKeys)
      return Math.min(searchAtMs, later[0]?.dueMs ?? Number.POSITIVE_INFINITY) - nowMs;
    else
      await free(batch).catch((error: unknown) => {
        [...batch.ended, ...batch.again].forEach(add);
        throw error;
      });
    return 0;
  };

  const ring = context.duties.add({
    name: "unblock" satisfies DueDuty,
    run,
    hasWork: () => isFreeing || keys.size > 0 || hurried !== undefined,
    hurry() {
      hurried = "asked";
    },
    async flush() {
      // The others' search would find them too, seconds later.
      if (keys.size > 0) await free(takeBatch(monotonicMs()));
    },
  });

  const unblock = (key: OrderingKey): void => {
    add(key);
    ring();
  };

  return {
    unblock,
    ...(hasOrderRules(jobs) && { checkClaim: checkingOrder(context) }),
    afterEnd({ queue, orderingKey: key }) {
      if (key !== null) unblock({ queue, key });
    },
    // A job of some key may have ended elsewhere, so a search follows as soon as it may.
    onWake() {
      if (!usesKeys) return;
      pauseMs = 0;
      searchAtMs = Math.min(searchAtMs, restedAtMs);
      ring();
    },
  };
}

/** Creates the check of claimed jobs against the order rules. A job that is not next is blocked again, or cancelled (ADR 0040). */
function checkingOrder({
  tables,
  over,
}: WorkerContext): (answer: ClaimAnswer) => Promise<RefusedJobs> {
  const check = checkOrder(tables);
  return async ({ jobs }) => {
    const ordered = jobs.filter(({ orderingKey }) => orderingKey !== null);
    if (ordered.length === 0) return new Map();
    const { mayStart, cancelled } = await check(over("short"), ordered).catch((cause: unknown) => {
      const message = `The order of claimed jobs could not be checked: ${readError(cause).message}`;
      throw new UncheckedClaimError(message, { cause });
    });
    const refused = ordered.filter(({ id }) => !mayStart.has(id));
    return new Map(refused.map((job) => [job, cancelled.has(job.id) ? "cancel" : "release"]));
  };
}
