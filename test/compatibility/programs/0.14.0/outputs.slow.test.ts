import { expect } from "vitest";
import {
  extractPrograms,
  type Program,
  parseRecipe,
  RECIPE_OUTPUT_MARKER,
  runProgram,
  useProgramDatabase,
} from "../../../docs/run-program.js";
import { testEachProgram } from "./intended-breaks.js";
import { listReleasedFiles, MANUAL, readReleasedPage } from "./manual.js";

const getPool = useProgramDatabase();
const recipes = listReleasedFiles("examples/recipes", /\.ts$/)
  .map(readReleasedPage)
  .filter(({ text }) => text.includes(RECIPE_OUTPUT_MARKER))
  .map(parseRecipe);
const programs = [...MANUAL.flatMap(extractPrograms), ...recipes];

async function expectItsOutput(program: Program): Promise<void> {
  expect(await runProgram(program, getPool())).toBe(program.expectedOutput);
}

testEachProgram("prints", new Map(programs.map((each) => [each.at, each])), expectItsOutput);
