import process from "node:process";
import { test } from "vitest";
import { hasPgBouncer } from "../support/pgbouncer.js";
import { Ledger } from "./ledger.js";
import * as library from "./library.js";
import { PRESSURE_CASES, runUnderPressure } from "./pressure.js";

const SHORT_FORM: readonly string[] = [
  "postgres.js, repeatable read, a pool of one",
  "postgres.js 3, read committed, a pool that is busy for three leases",
  "node-postgres, repeatable read, PgBouncer with two backends",
];

/** `PRESSURE=all` runs every combination. */
const cases = [...PRESSURE_CASES].filter(
  ([title]) => process.env["PRESSURE"] === "all" || SHORT_FORM.includes(title),
);

test.for(cases)("every job finishes, and nothing repeats: %s", async ([, setup], { skip }) => {
  skip(setup.backends !== undefined && !hasPgBouncer());
  await runUnderPressure(library, setup, new Ledger());
});
