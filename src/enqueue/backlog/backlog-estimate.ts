import type { BacklogSize, CheckedBacklog } from "../../queries/enqueue/insert-if-room.js";
import type { BacklogLimit } from "../../registry/queue-limits.js";
import type { NewJob } from "../../row/insert.js";

/**
 * What a process knows of one backlog: its last measurement, and what may have been added since.
 *
 * All jobs draw their ids from one sequence. So the id of a new job tells how many jobs all
 * processes together have added at most, and it costs nothing (ADR 0035).
 */
export interface BacklogEstimate {
  /** Decides how an enqueue is checked, and reserves room for it until it ends. */
  begin(wanted: BacklogSize): Reservation;
}

/** An enqueue that is under way. */
export interface Reservation {
  /** `none`: there is room. Otherwise its statement checks: by measuring, or against this size. */
  readonly check: "none" | "measure" | BacklogSize;
  /** Notes what the statement has measured. */
  measured(backlog: CheckedBacklog): void;
  /** Notes what it has added, and the highest of the new ids. Call it also after an error. */
  end(added: BacklogSize, highestId: number): void;
}

/** How long a measurement is used. Retries and requeues make a backlog grow without new ids. */
export const MEASUREMENT_HOLDS_MS = 10_000;

/** The share of the limit that may follow a measurement unchecked. Otherwise each enqueue near the limit would measure. */
const SLACK = 0.01;

/** How long a full backlog is not measured again: a second for 100,000 jobs. So a flood of refusals stays cheap. */
const pauseMs = ({ jobs }: BacklogSize): number => Math.floor(jobs / 100);

const NOTHING: BacklogSize = { jobs: 0, bytes: 0 };

const plus = (a: BacklogSize, b: BacklogSize): BacklogSize => ({
  jobs: a.jobs + b.jobs,
  bytes: a.bytes + b.bytes,
});

const average = ({ jobs, bytes }: BacklogSize): number => bytes / Math.max(jobs, 1);

/** The most that these jobs take in the table: jsonb has a header, and may need six bytes for a character (`1,`). */
export const sizeOf = (jobs: readonly Pick<NewJob, "payload">[]): BacklogSize => ({
  jobs: jobs.length,
  bytes: jobs.reduce((sum, { payload }) => sum + 16 + 6 * payload.length, 0),
});

/** Creates the estimate of a backlog that has not been measured yet. */
export function createBacklogEstimate(
  limit: Omit<BacklogLimit, "createGuard">,
  nowMs = (): number => Date.now(),
): BacklogEstimate {
  let last: (CheckedBacklog & { readonly atMs: number }) | undefined;
  let latestId = 0;
  /** What this process has added since the measurement. */
  let own = NOTHING;
  let underWay = NOTHING;
  /** How many measurements are under way, and what has been sent since the last one began. */
  let measuring = 0;
  let sentMeanwhile = NOTHING;

  const fits = ({ jobs, bytes }: BacklogSize, share = 1): boolean =>
    jobs <= (limit.jobs ?? Infinity) * share && bytes <= (limit.bytes ?? Infinity) * share;

  /** Any id that others have drawn may belong to a job of this queue, of the usual size. */
  function growthSince(measured: CheckedBacklog): BacklogSize {
    const jobs = Math.max(latestId - measured.lastId - own.jobs, 0);
    const bytes = jobs * Math.max(average(measured), average(own));
    return plus(plus(own, underWay), { jobs, bytes });
  }

  /** Each of the two may grow up to its limit, or by the slack if that is more. */
  function hasRoom(measured: CheckedBacklog, wanted: BacklogSize): boolean {
    const growth = plus(growthSince(measured), wanted);
    return (["jobs", "bytes"] as const).every((unit) => {
      const most = limit[unit] ?? Infinity;
      return growth[unit] <= Math.max(most - measured[unit], most * SLACK);
    });
  }

  /** A burst of enqueues shares the measurement that is under way, within the slack. */
  function whenInDoubt(wanted: BacklogSize): Reservation["check"] {
    if (measuring === 0 || !fits(plus(sentMeanwhile, wanted), SLACK)) return "measure";
    return last?.isFull ? plus(last, own) : "none";
  }

  function checkFor(wanted: BacklogSize): Reservation["check"] {
    if (last === undefined) return whenInDoubt(wanted);
    // The clock may have been set back.
    const ageMs = Math.abs(nowMs() - last.atMs);
    if (ageMs >= MEASUREMENT_HOLDS_MS + pauseMs(last)) return whenInDoubt(wanted);
    if (!last.isFull) return hasRoom(last, wanted) ? "none" : whenInDoubt(wanted);
    if (limit.whenFull === "report") return "none";
    // It may have been full only for a larger call than this one.
    const isStillFull = ageMs < pauseMs(last) && own.jobs === 0 && !fits(plus(last, wanted));
    return isStillFull ? last : whenInDoubt(wanted);
  }

  return {
    begin(wanted) {
      const check = checkFor(wanted);
      const measures = check === "measure";
      underWay = plus(underWay, wanted);
      sentMeanwhile = measures ? wanted : plus(sentMeanwhile, wanted);
      if (measures) measuring += 1;
      return {
        check,
        measured(backlog) {
          // A call that adds no job is accepted by a full backlog too.
          const isFull = backlog.isFull || !fits(plus(backlog, { jobs: 1, bytes: 1 }));
          last = { ...backlog, isFull, atMs: nowMs() };
          latestId = backlog.lastId;
          own = NOTHING;
        },
        end(added, highestId) {
          underWay = plus(underWay, { jobs: -wanted.jobs, bytes: -wanted.bytes });
          if (measures) measuring -= 1;
          own = plus(own, added);
          latestId = Math.max(latestId, highestId);
        },
      };
    },
  };
}
