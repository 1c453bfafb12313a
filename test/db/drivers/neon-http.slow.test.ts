import { once } from "node:events";
import { createServer, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import type { drizzle as Drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import type pg from "pg";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { createDatabase, type TestDatabase } from "../../support/database.js";
import { installFixture } from "../../support/matrix/install-fixture.js";

type Database = ReturnType<typeof Drizzle>;

let database: TestDatabase;
let server: Server;
let db: Database;

/**
 * Emulates Neon's HTTP endpoint for single statements, which returns values in PostgreSQL's text
 * format.
 */
function createEndpoint(pool: pg.Pool): Server {
  const types = { getTypeParser: () => (text: string) => text } as unknown as pg.CustomTypesConfig;
  const handleRequest = async (
    request: IncomingMessage,
    response: ServerResponse,
  ): Promise<void> => {
    const { query, params } = JSON.parse((await request.toArray()).join("")) as {
      readonly query: string;
      readonly params: unknown[];
    };
    const rowMode = request.headers["neon-array-mode"] === "true" ? { rowMode: "array" } : {};
    const result = await pool.query({ text: query, values: params, types, ...rowMode });
    const { command, rowCount, rows, fields } = result;
    response.writeHead(200, { "content-type": "application/json" });
    response.end(JSON.stringify({ command, rowCount, rows, fields }));
  };
  return createServer((request, response) => {
    handleRequest(request, response).catch((error: Error) => response.destroy(error));
  });
}

beforeAll(async () => {
  const folder = join(installFixture("test/support/matrix/neon-serverless"), "node_modules");
  const load = async (file: string) => import(pathToFileURL(join(folder, file)).href);
  database = await createDatabase();
  server = createEndpoint(database.pool).listen(0, "127.0.0.1");
  await once(server, "listening");
  const { neon, neonConfig } = await load("@neondatabase/serverless/index.mjs");
  neonConfig.fetchEndpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}/sql`;
  const { drizzle } = await load("drizzle-orm/neon-http/index.js");
  db = drizzle({ client: neon(database.url) }) as Database;
}, 120_000);

afterAll(async () => {
  server.close();
  await database.drop();
});

const work = defineJob({ payload: z.object({ n: z.int() }), idempotencyKey: ({ n }) => String(n) });
const queue = createQueue({ jobs: defineJobs({ work }) });

test("enqueueNow works on Neon's HTTP driver and deduplicates by idempotency key", async () => {
  const first = await queue.enqueueNow(db, "work", { n: 1 });
  expect(first).toMatchObject({ name: "work", created: true });
  expect(await queue.enqueueNow(db, "work", { n: 1 })).toMatchObject({
    id: first.id,
    created: false,
  });
  const { rows } = await database.pool.query("select payload from queue_jobs");
  expect(rows).toEqual([{ payload: { n: 1 } }]);
});

test("a job name can be paused and resumed on Neon's HTTP driver", async () => {
  const admin = createAdmin({ queue });
  expect(await admin.pauseJobs(db, "work")).toEqual({ result: "paused", ignoredBy: [] });
  expect(await admin.listPausedJobs(db)).toEqual([{ name: "work", pausedAt: expect.any(Date) }]);
  expect(await admin.resumeJobs(db, "work")).toBe(true);
});

test("transactions and workers throw a clear error on Neon's HTTP driver", async () => {
  const transaction = db.transaction((tx) => queue.enqueue(tx, "work", { n: 2 }));
  await expect(transaction).rejects.toThrow("No transactions support in neon-http driver");
  expect(() => createWorker({ queue, db, handlers: { work: () => undefined } })).toThrow(
    expect.objectContaining({ code: "UNSUPPORTED_DRIVER" }),
  );
});
