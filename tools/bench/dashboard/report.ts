/** Renders the measurements of one size as a Markdown table. */
import { PREVIOUS_VERSION } from "../../../test/compatibility/versions.js";
import { summarize } from "../benchmark.js";
import { formatNumber, markdownTable } from "../markdown.js";
import type { Timing } from "./reader.js";
import type { DatabaseCost } from "./scene.js";

export type Sample = Timing & DatabaseCost;

/** The rounds of one page or command. A side's rounds end with its first failure. */
export interface Row {
  readonly label: string;
  readonly source: readonly Sample[];
  readonly release: readonly Sample[];
}

const MEASURES = { firstMs: "first content, ms", buffers: "buffers", cpuMs: "database CPU, ms" };

export const failureOf = (samples: readonly Sample[]): string | undefined =>
  samples.at(-1)?.failure;

/** Not a number after a failure, because the work was not finished. */
const medianOf = (samples: readonly Sample[], measure: keyof typeof MEASURES): number =>
  failureOf(samples) === undefined
    ? summarize(samples.map((sample) => sample[measure])).median
    : Number.NaN;

function toCells({ label, source, release }: Row): readonly string[] {
  const figures = (["firstMs", "buffers", "cpuMs"] as const).flatMap((measure) =>
    [source, release].map((samples) => medianOf(samples, measure)),
  );
  const cpuRatio = medianOf(source, "cpuMs") / medianOf(release, "cpuMs");
  return [`\`${label}\``, ...[...figures, cpuRatio].map(formatNumber)];
}

const describeFailures = ({ label, source, release }: Row): readonly string[] =>
  Object.entries({ "this source": source, [PREVIOUS_VERSION]: release })
    .filter(([, samples]) => failureOf(samples) !== undefined)
    .map(([side, samples]) => `- \`${label}\`, ${side}: ${failureOf(samples)}`);

export function renderRows(rows: readonly Row[]): string {
  const head = Object.values(MEASURES).flatMap((title) => [title, PREVIOUS_VERSION]);
  const table = markdownTable(["", ...head, "CPU ratio"], rows.map(toCells), 1);
  const failures = rows.flatMap(describeFailures);
  return failures.length === 0 ? table : `${table}\n\nNot finished:\n\n${failures.join("\n")}`;
}

export const METHOD = `Each figure is a median. The column after it is that of ${PREVIOUS_VERSION}, and the two take turns on one database.

- **First content** is the time until the first bytes of a page, after its redirects, or of a command's output, including the start of Node. Requests that a page's script makes later are not measured. Every load uses a new dashboard on a warm connection.
- **Buffers** are the shared buffers that finished statements hit or read, without those of planning.
- **Database CPU** includes planning, JIT compilation and parallel workers. A server process that has exited, as a command's has, is counted in steps of 10 ms. Sessions that others open or close on the server add to it.`;
