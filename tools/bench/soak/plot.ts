/** Draws the samples of the long run as one SVG image. */
import type { SoakSample, TableSample } from "./sample.js";

export interface Plot {
  readonly title: string;
  readonly minutes: number;
  readonly samples: readonly SoakSample[];
  readonly deployMinutes: readonly number[];
}

type Line = (sample: SoakSample) => number;
/** A panel's lines, by label. */
type Lines = Readonly<Record<string, Line>>;

/** Messages get their own line, because their retention cannot be shortened. */
function byTable(field: Exclude<keyof TableSample, "name">): Lines {
  const total =
    (matches: (name: string) => boolean): Line =>
    ({ tables }) =>
      tables.reduce((sum, table) => sum + (matches(table.name) ? table[field] : 0), 0);
  return {
    jobs: total((name) => name === "queue_jobs"),
    "other tables": total((name) => name !== "queue_jobs" && name !== "queue_messages"),
    "messages (kept 30 days)": total((name) => name === "queue_messages"),
  };
}

const PANELS: Readonly<Record<string, Lines>> = {
  "Tables, MiB": byTable("tableMiB"),
  "Indexes, MiB": byTable("indexMiB"),
  "Live rows": byTable("liveRows"),
  "Dead rows": byTable("deadRows"),
  "Worker heap after garbage collection, MiB": {
    "never restarted": ({ heapsMiB }) => heapsMiB[0] ?? Number.NaN,
    "largest of the others": ({ heapsMiB }) => Math.max(...heapsMiB.slice(1)),
  },
  Connections: { "workers and producer": ({ connections }) => connections },
  "Typical time from enqueue to start, ms": { median: ({ startP50Ms }) => startP50Ms },
  "Slowest times from enqueue to start, ms": { "99th percentile": ({ startP99Ms }) => startP99Ms },
};

const COLORS: readonly string[] = ["#0072b2", "#d55e00", "#00795a"];
/** The area inside a panel's axes. */
const WIDTH = 370;
const HEIGHT = 120;
const TICKS: readonly number[] = [0, 0.25, 0.5, 0.75, 1];

export function renderPlot(plot: Plot): string {
  const panels = Object.entries(PANELS).map(([title, lines], index) => {
    const [left, top] = [70 + (index % 2) * 450, 110 + Math.floor(index / 2) * 200];
    return `<g transform="translate(${left} ${top})">\n${renderPanel(plot, title, lines)}\n</g>`;
  });
  return `<svg xmlns="http://www.w3.org/2000/svg" width="920" height="870" viewBox="0 0 920 870" font-family="sans-serif" font-size="12" fill="#222">
<title>${plot.title}</title>
<rect width="100%" height="100%" fill="#fff"/>
<text x="70" y="28" font-size="15" font-weight="bold">${plot.title}</text>
<text x="70" y="48">The horizontal axes are in minutes. Dashed lines mark rolling deploys.</text>
${panels.join("\n")}
</svg>
`;
}

function renderPanel(
  { minutes, samples, deployMinutes }: Plot,
  title: string,
  lines: Lines,
): string {
  const top = axisTop(Object.values(lines).flatMap((line) => samples.map(line)));
  const x = (minute: number): string => ((minute / minutes) * WIDTH).toFixed(1);
  const y = (value: number): string => ((1 - value / top) * HEIGHT).toFixed(1);
  const legend = Object.keys(lines).map(
    (label, index) =>
      `<tspan dx="${index === 0 ? 0 : 14}" fill="${COLORS[index]}">${label}</tspan>`,
  );
  return [
    `<text y="-28" font-weight="bold">${title}</text>`,
    `<text y="-11">${legend.join("")}</text>`,
    ...TICKS.flatMap((share) => [
      `<path d="M0 ${y(share * top)}h${WIDTH}" stroke="#e3e3e3"/>`,
      `<text x="-6" y="${y(share * top)}" dy="4" text-anchor="end">${(share * top).toLocaleString("en-US")}</text>`,
      `<text x="${share * WIDTH}" y="${HEIGHT + 17}" text-anchor="middle">${(share * minutes).toLocaleString("en-US")}</text>`,
    ]),
    ...deployMinutes.map(
      (minute) => `<path d="M${x(minute)} 0v${HEIGHT}" stroke="#bbb" stroke-dasharray="3"/>`,
    ),
    ...Object.values(lines).map((line, index) => {
      const isKnown = samples.map((sample) => Number.isFinite(line(sample)));
      // Leave a gap where no job started, so that a stall does not look like a steady line.
      const path = samples.map((sample, at) =>
        isKnown[at] ? `${isKnown[at - 1] ? "L" : "M"}${x(sample.minute)} ${y(line(sample))}` : "",
      );
      return `<path d="${path.join("")}" fill="none" stroke="${COLORS[index]}" stroke-width="1.3"/>`;
    }),
  ].join("\n");
}

/** Rounds the highest value up to a number whose quarters are round too. */
function axisTop(values: readonly number[]): number {
  const highest = Math.max(1, ...values.filter(Number.isFinite));
  const unit = 10 ** Math.floor(Math.log10(highest));
  return unit * ([1, 1.2, 1.6, 2, 4, 6, 8].find((step) => step * unit >= highest) ?? 10);
}
