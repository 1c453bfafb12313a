import { ENTRIES, REDIS_ENTRY } from "./entries.js";
import { formatNumber, markdownTable, renderResult } from "./markdown.js";
import type { BenchRecord, RunDescription } from "./records.js";
import { renderSummary } from "./summary.js";

/**
 * Renders the report from the stored results. Most come from one commit and machine, the main run,
 * which may have been resumed. The others are flagged.
 */
export function renderReport(records: readonly BenchRecord[], missing: readonly string[]): string {
  const idOf = ({ run }: BenchRecord): string => `${run.commit} ${run.machine.processor}`;
  const runs = records.map((record) => records.filter((other) => idOf(other) === idOf(record)));
  const mainRun = runs.toSorted((a, b) => b.length - a.length)[0] ?? [];
  const parts = [
    INTRODUCTION,
    renderSummary(records),
    METHOD,
    runSection(mainRun),
    ...records.map((record) => resultSection(record, mainRun.includes(record))),
    contendersSection(mainRun),
    missingSection(missing),
  ];
  return `${parts.filter((part) => part !== "").join("\n\n")}\n`;
}

const INTRODUCTION = `# Performance

This report compares drizzle-queue with other job queues ("peers") on one machine. Each table comes from a single run. Rely on the ratios, since absolute rates depend on the hardware.
The raw results are in \`tools/bench/results/\`. [Findings](findings.md) explains where the time goes, and [scaling](scaling.md) extrapolates to larger servers.`;

const METHOD = `## Method

- Each value is the median of its rounds, with the range in parentheses. The libraries run in a different order in each round, and ratios are computed round by round.
- All libraries use the same PostgreSQL server, durability settings, Node version, concurrency and small payload. drizzle-queue is the built package, installed as in an app. Each worker is a separate process that shares the cores with the server.
- Pools keep idle connections open, except in the fleet benchmark. By default they close after ten seconds, and the next enqueue waits 30 ms to reconnect.
- Each round starts from a copy of a database. Its tables are preloaded into shared buffers, as they would be in a running app.
- A row's label lists every setting other than concurrency. The driver is node-postgres unless it says otherwise. "Bare" rows are baselines without a queue. "2 ms away" means that a proxy adds that latency to each round trip.
- A drizzle-queue worker runs once before the queue is filled, to apply the jobs table's [storage settings](../../docs/schema.md#storage-settings) as in a deployed app. "Full pages" rows omit these settings, as when the workers do not own the table.
- The libraries give different guarantees. See [the contenders](#the-contenders) before comparing.`;

function resultSection({ title, run, result }: BenchRecord, isMainRun: boolean): string {
  const mark = isMainRun
    ? []
    : [`**From another run**, not comparable with other tables: ${describeRun(run)}`, ""];
  const notes = result.notes.map((note) => `- ${note}`);
  const rounds = run.rounds > 1 ? [`- ${run.rounds} rounds.`] : [];
  return [`## ${title}`, "", ...mark, renderResult(result), "", ...notes, ...rounds].join("\n");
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

function runSection(mainRun: readonly BenchRecord[]): string {
  const run = mainRun[0]?.run;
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
  return `## Not measured\n\nRun these with \`npm run bench -- --only <name>\`.\n\n${missing.map((title) => `- ${title}`).join("\n")}`;
}
