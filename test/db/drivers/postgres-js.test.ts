import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import postgres from "postgres";
import { expect, test } from "vitest";
import { isPostgresJs, postgresJsDriver } from "../../../src/db/drivers/postgres-js.js";
import { waitUntil } from "../../support/wait-until.js";

test("times out and stops reconnecting if a proxy accepts and then closes every connection", async () => {
  let connections = 0;
  const server = createServer((socket) => {
    connections += 1;
    socket.end();
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  const app: unknown = postgres(`postgres://app:secret@127.0.0.1:${port}/app`, { max: 1 });
  if (!isPostgresJs(app)) throw new TypeError("not recognised");
  const driver = postgresJsDriver(app);
  const connecting = driver.connect({
    applicationName: "test",
    timeoutMs: 200,
    onLost: () => undefined,
  });
  await expect(connecting).rejects.toThrow("No response after 200 ms");
  expect(connections).toBeGreaterThan(0);
  // If the driver kept reconnecting, it would make about 100 attempts per interval.
  let previousCount = 0;
  await waitUntil(
    "connection attempts have stopped",
    () => {
      const hasStopped = previousCount === connections;
      previousCount = connections;
      return hasStopped;
    },
    { intervalMs: 500 },
  );
  server.close();
});
