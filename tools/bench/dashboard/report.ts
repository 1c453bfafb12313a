/** Renders the measurements of one size as a Markdown table. */
import { PREVIOUS_VERSION } from "../../../test/compatibility/versions.js";
import { summarize } from "../benchmark.js";
import { formatNumber, markdownTable } from "../markdown.js";
import type { ProcessCost, Timing } from "./reader.js";
import type { DatabaseCost } from "./scene.js";

export type Sample = Timing & ProcessCost & DatabaseCost & { readonly trips: number };

/** The rounds of one page, command or call. A side's rounds end with its first failure. */
export interface Row {
  readonly label: string;
  readonly source: readonly Sample[];
  readonly release: readonly Sample[];
}

const MEASURES = {
  trips: "trips",
  cpuMs: "database CPU, ms",
  processMs: "process CPU, ms",
  firstMs: "first content, ms",
  buffers: "buffers",
} as const;

export const failureOf = (samples: readonly Sample[]): string | undefined =>
  samples.at(-1)?.failure;

/** Not a number after a failure, because the work was not finished. */
const medianOf = (samples: readonly Sample[], measure: keyof typeof MEASURES): number =>
  failureOf(samples) === undefined
    ? summarize(samples.map((sample) => sample[measure])).median
    : Number.NaN;

function toCells({ label, source, release }: Row): readonly string[] {
  const figures = (Object.keys(MEASURES) as (keyof typeof MEASURES)[]).flatMap((measure) =>
    [source, release].map((samples) => medianOf(samples, measure)),
  );
  return [`\`${label}\``, ...figures.map(formatNumber)];
}

const describeFailures = ({ label, source, release }: Row): readonly string[] =>
  Object.entries({ "this source": source, [PREVIOUS_VERSION]: release })
    .filter(([, samples]) => failureOf(samples) !== undefined)
    .map(([side, samples]) => `- \`${label}\`, ${side}: ${failureOf(samples)}`);

export function renderRows(rows: readonly Row[]): string {
  const head = Object.values(MEASURES).flatMap((title) => [title, PREVIOUS_VERSION]);
  const table = markdownTable(["", ...head], rows.map(toCells), 1);
  const failures = rows.flatMap(describeFailures);
  return failures.length === 0 ? table : `${table}\n\nNot finished:\n\n${failures.join("\n")}`;
}

export const METHOD = `Each figure is a median. The column after it is that of ${PREVIOUS_VERSION}, and the two take turns on one database.

- **Trips** are sequential round trips: those that overlap count once, and so does a login. They are counted in the round that warms up, through a proxy that delays each response. A test helper's include the enqueue of its job.
- **Process CPU** is that of Node. A command's includes its start, and is counted in steps of 10 ms. A command that keeps running is stopped as soon as it is ready.
- **First content** is the time until the first bytes of a page, after its redirects, or of a command's output, including the start of Node, or until a call returns. Requests that a page's script makes later are not measured. Every load uses a new dashboard on a warm connection.
- **Buffers** are the shared buffers that finished statements hit or read, without those of planning.
- **Database CPU** includes planning, JIT compilation and parallel workers. A server process that has exited, as a command's has, is counted in steps of 10 ms. Sessions that others open or close on the server add to it.

Before each change, the tenant \`bench\` gets 1,000 new jobs: 400 are done, 300 have failed, and 300 are due in an hour.`;
