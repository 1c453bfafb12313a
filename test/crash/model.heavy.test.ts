import process from "node:process";
import { fileURLToPath } from "node:url";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import fc from "fast-check";
import type pg from "pg";
import { afterAll, beforeAll, expect, test, vi } from "vitest";
import { connectDirectly } from "../../tools/crash/fleet/server-faults.js";
import { commandLists } from "../../tools/crash/model/commands.js";
import { compareWithModel } from "../../tools/crash/model/compare.js";
import { createRealQueue } from "../../tools/crash/model/real-queue.js";
import { type PostgresServer, startPostgresServer } from "../support/postgres-server.js";

vi.setConfig({ testTimeout: 600_000 });

const migrationsFolder = fileURLToPath(new URL("../../drizzle", import.meta.url));

/** Set `MODEL_RUNS=1000` to try more command sequences. */
const { MODEL_RUNS = "80" } = process.env;

let server: PostgresServer;
let client: pg.Client;
beforeAll(async () => {
  server = await startPostgresServer();
  client = await connectDirectly(server.url);
  await migrate(drizzle(client), { migrationsFolder });
});
afterAll(async () => {
  await client.end();
  await server.dispose();
});

test("the SQL statements match an in-memory model for random command sequences", async () => {
  const real = createRealQueue(client);
  const property = fc.asyncProperty(commandLists(60), (commands) =>
    compareWithModel(real, commands),
  );
  const { failed, counterexample, seed, errorInstance } = await fc.check(property, {
    numRuns: Number(MODEL_RUNS),
  });
  const commands = (counterexample?.[0] ?? []).map((command) => JSON.stringify(command));
  const failureMessage = `TEST_SEED=${seed} reproduces it:\n${commands.join("\n")}\n${String(errorInstance)}`;
  expect(failed, failureMessage).toBe(false);
});
