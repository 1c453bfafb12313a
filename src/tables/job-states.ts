/** Every state a job can be in; the last three are final. */
export const JOB_STATES = ["queued", "running", "done", "failed", "cancelled"] as const;

/** A job's state: waiting or due, held by a worker, or ended in one of three ways. */
export type JobState = (typeof JOB_STATES)[number];

/** The states in which a job has ended. */
export const JOB_OUTCOMES = ["done", "failed", "cancelled"] as const satisfies JobState[];

/** How a job ended. The column `outcome` holds it. */
export type JobOutcome = (typeof JOB_OUTCOMES)[number];

/** Why a queued job is not due yet, unless that is its own `runAt`. The column `waits_for` holds it. */
export type WaitsFor = "retry" | "snooze" | "sleep" | "message" | "children";
