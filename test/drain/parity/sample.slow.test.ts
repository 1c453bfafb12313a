import { createRandom } from "../../../tools/crash/plan/random.js";
import { SEED } from "../../support/seed.js";
import { ALL_CELLS, type Cell, describeCell } from "./cells.js";
import { ALL_RUNNERS } from "./rows/row.js";
import { testCells } from "./table.js";

const CELLS_PER_RUNNER = 3;

/** Every sample includes these, because each has exposed a bug. */
const KNOWN_CELLS = [
  "schedule: resume (nextDueAt drain, node-postgres)",
  "job: a warm new version can read what the old one released (cron drain, postgres.js)",
].map(findCell);

function findCell(title: string): Cell {
  const found = ALL_CELLS.find((cell) => describeCell(cell) === title);
  if (found === undefined) throw new Error(`The table has no cell "${title}".`);
  return found;
}

const candidates = createRandom(SEED).shuffle(
  ALL_CELLS.filter(
    (cell) => !cell.row.slowOn?.includes(cell.runner) && !KNOWN_CELLS.includes(cell),
  ),
);
const sample = ALL_RUNNERS.flatMap((runner) =>
  candidates.filter((cell) => cell.runner === runner).slice(0, CELLS_PER_RUNNER),
);

testCells([...KNOWN_CELLS, ...sample]);
