/** What is left of shifted due times, until each caller reads `available_at` as it is. */
export const LINE_BEGINS = "'infinity'::timestamptz";
export const KEY_TIME_BEGINS = LINE_BEGINS;
export const aside = (at: string): string => `(${at})`;
export const dueInLine = (job: string): string => `${job}available_at`;
export const inKeyTime = (at: string): string => at;
export const isInKeyTime = (job = ""): string => `(${job}line_checked_at is not null)`;
export const mayHaveSteps = (_job = ""): string => "true";
export const dueTime = (job = ""): string => `${job}available_at`;
export const inTimeOf = (_job: string, at: string): string => `(${at})`;
export const inTimeWithSteps = inTimeOf;
export const dueFromNow = (_job = ""): string => "statement_timestamp()";
export const lineTime = dueTime;
export const dueUs = (atUs: number): number => atUs;

const IS_OPEN = "finished_at is null and blockers < 1";

/** The limit key of the job at hand, as the index of the lines has it. Empty if it has none. */
export const LINE_KEY = "coalesce(fair_key, '')";

/** The jobs that join their line when they are due. */
export const IS_BEFORE_LINE = `available_at > line_checked_at and ${IS_OPEN}`;

/**
 * The jobs of a queue and priority in line. Order them by key or by name first: only the index of the line has that order.
 *
 * With `blockers = 0` the index of all ready jobs would fit too, and without statistics the plan may be to read that one
 * whole for each key.
 *
 * Do not bound them by a comparison of rows, as in `(queue, priority) <= (…)`. Before PostgreSQL 18 only its first column
 * ends the scan, which would read the jobs of all further keys.
 */
export const inLine = (queue: string, priority: string): string =>
  `available_at <= line_checked_at and ${IS_OPEN} and queue = ${queue} and priority = ${priority}`;

/** The jobs of a key in line. */
export const keyInLine = (queue: string, priority: string, key: string): string =>
  `${inLine(queue, priority)} and ${LINE_KEY} = ${key}`;
