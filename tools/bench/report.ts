import { ENTRIES, REDIS_ENTRY } from "./entries.js";
import { formatNumber, markdownTable, renderResult } from "./markdown.js";
import type { BenchRecord, RunDescription } from "./records.js";
import { renderSummary } from "./summary.js";

/** Renders the report. `missing` names the benchmarks that have no result. */
export function renderReport(records: readonly BenchRecord[], missing: readonly string[]): string {
  const parts = [
    INTRODUCTION,
    records[0] === undefined
      ? ""
      : `Measured on drizzle-queue ${records[0].run.version} at commit ${records[0].run.commit}.`,
    renderSummary(records),
    METHOD,
    runSection(records),
    ...records.map(resultSection),
    contendersSection(records),
    missingSection(missing),
  ];
  return `${parts.filter((part) => part !== "").join("\n\n")}\n`;
}

const INTRODUCTION = `# Performance

This report compares drizzle-queue with other job queues ("peers") on one machine. Rely on the ratios, since absolute rates depend on the hardware.
[Scaling](../../docs/reference/scaling.md) extrapolates to larger servers, and compares with message brokers.`;

const METHOD = `## Method

- Each value is the median of its rounds, with the range in parentheses. The order of the libraries is reversed after each round, and ratios are computed round by round.
- Unless the notes under a table say otherwise, all libraries use the same PostgreSQL server, durability settings, Node version, concurrency and small payload. drizzle-queue is the built package, installed as in an app. Each worker is a separate process that shares the cores with the server.
- Pools keep idle connections open, except in the idle, fleet and cron benchmarks. By default they close after ten seconds, and the next enqueue waits 30 ms to reconnect.
- Each drain starts from a copy of a database. Its tables are preloaded into shared buffers, as they would be in a running app.
- A row's label lists every setting other than concurrency. The driver is node-postgres unless it says otherwise. "2 ms away" means that a proxy adds that latency to each round trip.
- A drizzle-queue worker runs once before the queue is filled, to apply the jobs table's [storage settings](../../docs/reference/schema.md#storage-settings) as in a deployed app. "Full pages" rows omit these settings, as when the workers do not own the table.
- The libraries give different guarantees. See [the contenders](#the-contenders) before comparing.`;

function resultSection({ title, result }: BenchRecord): string {
  const notes = result.notes.map((note) => `- ${note}`);
  const counts = result.rows
    .map(({ cells: [cell] }) => (typeof cell === "object" ? cell.runs.length : 0))
    .filter((count) => count > 1);
  const [fewest, most] = [Math.min(...counts), Math.max(...counts)];
  const more = most > fewest ? `, and ${most} for the summary's rows on node-postgres` : "";
  const rounds = counts.length > 0 ? [`- ${fewest} rounds${more}.`] : [];
  return [`## ${title}`, "", renderResult(result), "", ...notes, ...rounds].join("\n");
}

const describeRun = ({ command, at, commit, machine }: RunDescription): string =>
  `\`${command}\`, ${at.slice(0, 16).replace("T", " ")} UTC, commit ${commit}, on ${machine.processor} with ${machine.cores} cores.`;

/** Compares the libraries' guarantees, which readers need to interpret the numbers. */
function contendersSection(records: readonly BenchRecord[]): string {
  const rows = [...ENTRIES, REDIS_ENTRY].flatMap(({ name, settings, semantics: guarantees }) =>
    guarantees === undefined
      ? []
      : [
          [
            name,
            guarantees.fenced,
            guarantees.doneRows,
            guarantees.recovery,
            guarantees.enqueueInCallersTransaction,
            guarantees.typedPayload,
            `\`${JSON.stringify(settings)}\``,
          ],
        ],
  );
  const head = [
    "",
    "settling is fenced",
    "done rows",
    "recovery after a worker crash",
    "enqueue in the caller's transaction",
    "typed payload",
    "settings other than concurrency",
  ];
  const hasRedis = records.some(({ run }) => run.redis !== null);
  const redis = hasRedis ? "" : "\n\nBullMQ on Redis was skipped because Redis was not installed.";
  return `## The contenders\n\n${markdownTable(head, rows)}${redis}`;
}

function runSection(records: readonly BenchRecord[]): string {
  const run = records[0]?.run;
  if (run === undefined) return "";
  const { machine, postgresql, redis } = run;
  const settings = (values: Readonly<Record<string, string>>): string =>
    Object.entries(values)
      .map(([name, value]) => `\`${name} = ${value}\``)
      .join(", ");
  const packages = Object.entries(run.packages).map(([name, version]) => `${name} ${version}`);
  return [
    "## Machine and versions",
    "",
    `- ${describeRun(run)}`,
    `- ${machine.memoryGiB} GiB, Linux ${machine.kernel}, load average ${run.loadBefore} before the run. A minimal commit takes ${formatNumber(machine.commitMs)} ms (median of 200, one client).`,
    `- PostgreSQL ${postgresql.version}${postgresql.build === undefined ? "" : `, ${postgresql.build}`}: ${settings(postgresql.settings)}; defaults otherwise.`,
    ...(redis === null ? [] : [`- Redis ${redis.version}: ${settings(redis.settings)}.`]),
    `- Node ${run.node} for every contender. ${packages.join(", ")}.`,
  ].join("\n");
}

function missingSection(missing: readonly string[]): string {
  if (missing.length === 0) return "";
  return `## Not measured\n\nRun these with \`npm run bench -- --only <name>\`.\n\n${missing.map((name) => `- ${name}`).join("\n")}`;
}
