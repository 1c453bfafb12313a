import { once } from "node:events";
import { type AddressInfo, connect, type Socket } from "node:net";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import type { drizzle as Drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import type pg from "pg";
import { beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { EXPECTED_STEPS_RESULT, runStepsScenario } from "../../features/steps/drivers/scenario.js";
import { openFixture } from "../../support/fixture.js";
import { installFixture } from "../../support/matrix/install-fixture.js";
import { waitUntil } from "../../support/wait-until.js";

/** The subset of `ws` that this file uses. The package's types are not installed. */
interface WebSocketLike {
  on(event: string, listener: (data: Buffer) => void): void;
  send(data: Buffer): void;
  close(): void;
}
interface Ws {
  readonly WebSocket: unknown;
  readonly WebSocketServer: new (
    options: object,
  ) => {
    address(): AddressInfo;
    close(): void;
    on(event: "connection", listener: (socket: WebSocketLike) => void): void;
    once(event: "listening", listener: () => void): void;
  };
}
interface Neon {
  readonly Pool: typeof pg.Pool;
  readonly neonConfig: object;
}

/** Opens Neon's driver through a local WebSocket-to-TCP proxy that stands in for Neon's own. */
async function openNeon(databaseUrl: string) {
  const folder = join(installFixture("test/support/matrix/neon-serverless"), "node_modules");
  const load = async (file: string) => import(pathToFileURL(join(folder, file)).href);
  const { WebSocket, WebSocketServer } = (await load("ws/wrapper.mjs")) as Ws;
  const { Pool, neonConfig } = (await load("@neondatabase/serverless/index.mjs")) as Neon;
  const { drizzle } = (await load("drizzle-orm/neon-serverless/index.js")) as {
    readonly drizzle: typeof Drizzle;
  };
  const { hostname, port } = new URL(databaseUrl);
  const bridge = new WebSocketServer({ host: "127.0.0.1", port: 0 });
  bridge.on("connection", (client) => {
    const server: Socket = connect(Number(port), hostname);
    client.on("message", (data) => server.write(data));
    client.on("close", () => server.destroy());
    server.on("data", (data) => client.send(data));
    server.on("error", () => client.close()).on("close", () => client.close());
  });
  await once(bridge as unknown as Socket, "listening");
  Object.assign(neonConfig, {
    webSocketConstructor: WebSocket,
    wsProxy: () => `127.0.0.1:${bridge.address().port}`,
    useSecureWebSocket: false,
    pipelineTLS: false,
    pipelineConnect: false,
  });
  const pool = new Pool({ connectionString: databaseUrl, max: 2 });
  return { pool, db: drizzle({ client: pool }), bridge };
}

const queue = createQueue({
  jobs: defineJobs({ work: defineJob({ payload: z.object({}) }) }),
});

// Installing the driver may exceed the test timeout.
beforeAll(() => void installFixture("test/support/matrix/neon-serverless"), 120_000);

test("on Neon's WebSocket driver, a worker is notified, commits and survives a lost pool connection", async () => {
  const fixture = await openFixture();
  const { pool, db, bridge } = await openNeon(fixture.url);
  const worker = createWorker({
    queue,
    db,
    pollInterval: { minutes: 1 },
    instrumentation: fixture.spy.listener,
    handlers: { work: ({ commit }) => commit(() => undefined) },
  });
  await worker.start();
  await waitUntil("the worker is waiting for notifications", async () => {
    const [row] = await fixture.rows<{ waiting: boolean }>("select waiting from queue_workers");
    return row?.waiting;
  });
  await queue.enqueueNow(fixture.db, "work", {});
  await fixture.spy.next("job.done");
  pool.connect((_error, client, release) => {
    client?.query("select pg_terminate_backend(pg_backend_pid())", () => undefined);
    client?.once("end", () => release());
  });
  expect(await fixture.spy.next("connection.lost")).toMatchObject({ role: "app" });
  await queue.enqueueNow(db, "work", {});
  await fixture.spy.next("job.done");
  await worker.stop();
  await pool.end();
  bridge.close();
  await fixture.close();
});

test("on Neon's WebSocket driver, a job runs every kind of step and receives a message", async () => {
  const fixture = await openFixture();
  const { pool, db, bridge } = await openNeon(fixture.url);
  expect(await runStepsScenario(db)).toStrictEqual(EXPECTED_STEPS_RESULT);
  await pool.end();
  bridge.close();
  await fixture.close();
});
