import { once } from "node:events";
import { createServer, get, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";
import { createQueue } from "drizzle-queue";
import { afterAll, expect, test } from "vitest";
import { createStudio, createToken } from "../../../src/cli/commands/studio-server.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
const token = createToken();
const app = { queue: { jobs: {}, tables: createQueue({ jobs: {} }).tables }, db: fixture.db };
const server = createServer(createStudio(app, { token, access: true, hasApp: false }));
await once(server.listen(0, "127.0.0.1"), "listening");
afterAll(async () => {
  await once(server.close(), "close");
  await fixture.close();
});

test.each([
  [200, "its token", token, {}],
  [403, "another token", createToken(), {}],
  [403, "another host name", token, { host: "app.example" }],
  [403, "another origin", token, { origin: "https://app.example" }],
])("the studio answers %i to a request with %s", async (status, _, secret, headers) => {
  const { port } = server.address() as AddressInfo;
  const request = get({ host: "127.0.0.1", port, path: `/${secret}/`, headers, agent: false });
  const [response] = (await once(request, "response")) as [IncomingMessage];
  await once(response.resume(), "end");
  expect(response.statusCode).toBe(status);
});
