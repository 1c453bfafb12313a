import type { Measurement } from "./benchmark.js";
import {
  BY_TAG_PREFIX,
  ON_REQUEST_PREFIX,
  ROWS_PER_JOB,
  SEARCH_PREFIX,
} from "./dashboard-benchmark.js";
import type { Goal } from "./goal.js";
import { CANCEL_DIRECT, CANCEL_POOLED, MANY_STREAMS } from "./output-benchmark.js";
import { asMeasurement, type BenchRecord, findCell } from "./records.js";
import { ONE_SECOND_LABEL } from "./wait-for-job-benchmark.js";

/** Goals for the dashboard, `waitForJob`, streamed output and cancellation. */
export const readingGoals = (records: readonly BenchRecord[]): readonly Goal[] => [
  {
    what: "the slowest page of the dashboard, with 10,000,000 jobs in the table, except for counts on request",
    unit: "ms",
    atMost: 300,
    measured: slowestPage(records, (label) => !label.startsWith(ON_REQUEST_PREFIX)),
  },
  {
    what: "the slowest search for an id, a key or a tag among 10,000,000 jobs",
    unit: "ms",
    atMost: 300,
    measured: slowestPage(records, (label) => label.startsWith(SEARCH_PREFIX)),
  },
  {
    what: "a page of one customer's jobs among 10,000,000, for the slowest kind of customer",
    unit: "ms",
    atMost: 50,
    measured: slowestPage(records, (label) => label.startsWith(BY_TAG_PREFIX)),
  },
  {
    what: "from job completion until `waitForJob` resolves, in the first second of the wait, p50",
    unit: "ms",
    atMost: 50,
    measured: asMeasurement(findCell(records, "answers", ONE_SECOND_LABEL, "p50, ms")),
  },
  {
    what: "1,000 concurrent `waitForJob` calls",
    unit: "statements/s",
    atMost: 20,
    measured: asMeasurement(findCell(records, "answers", ONE_SECOND_LABEL, "statements/s")),
  },
  ...OUTPUT_GOALS.map(([what, row, column, atMost]) => ({
    what,
    unit: column === "p99, ms" ? "ms" : "statements/s",
    atMost,
    measured: asMeasurement(findCell(records, "output", row, column)),
  })),
];

const OUTPUT_GOALS = [
  ["from `output.write` to 1,000 readers of 200 jobs, p99", MANY_STREAMS, "p99, ms", 150],
  ["a worker that streams the output of 200 jobs", MANY_STREAMS, "statements/s, writing", 50],
  ["a process with 1,000 output readers", MANY_STREAMS, "statements/s, reading", 50],
  ["from a cancel to the handler's `signal`, p99", CANCEL_DIRECT, "p99, ms", 300],
  [
    "from a cancel to the `signal` of a streaming handler, through PgBouncer, p99",
    CANCEL_POOLED,
    "p99, ms",
    1_000,
  ],
] as const;

/** Ignores runs with fewer than the 10,000,000 rows that the goals specify. */
const slowestPage = (
  records: readonly BenchRecord[],
  matches: (label: string) => boolean,
): Measurement | undefined =>
  records
    .find(({ name, run }) => name === "dashboard" && run.jobs * ROWS_PER_JOB >= 10_000_000)
    ?.result.rows.filter(({ label }) => matches(label))
    .flatMap(({ cells }) => asMeasurement(cells[0]) ?? [])
    .toSorted((a, b) => a.median - b.median)
    .at(-1);
