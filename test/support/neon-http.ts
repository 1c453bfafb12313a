import { once } from "node:events";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import type { drizzle as drizzleNeonHttp } from "drizzle-orm/neon-http";
import pg from "pg";
import { installFixture } from "./matrix/install-fixture.js";

/** The folders in `matrix/` that have Neon's driver, with drizzle-orm 0.45 and 1.0. */
export const NEON_HTTP_FIXTURES = ["neon-http", "neon-http-v1"];

interface HttpQuery {
  readonly query: string;
  readonly params: unknown[];
}

/** Starts a local server that emulates Neon's HTTP endpoint for the test database. */
async function startHttpProxy(databaseUrl: string): Promise<Server> {
  const run = async (client: pg.Client, { query, params }: HttpQuery) => {
    const types = { getTypeParser: () => (value: string) => value };
    const { fields, rows, rowCount, command } = await client.query({
      text: query,
      values: params,
      rowMode: "array",
      types: types as pg.CustomTypesConfig,
    });
    return { fields, rows, rowCount, command };
  };
  const handleRequest = async (body: HttpQuery | { readonly queries: readonly HttpQuery[] }) => {
    const client = new pg.Client({ connectionString: databaseUrl });
    await client.connect();
    try {
      if (!("queries" in body)) return await run(client, body);
      await client.query("begin");
      const results: object[] = [];
      for (const query of body.queries) results.push(await run(client, query));
      await client.query("commit");
      return { results };
    } finally {
      await client.end();
    }
  };
  const server = createServer((request, response) => {
    const chunks: Buffer[] = [];
    request.on("data", (chunk: Buffer) => chunks.push(chunk));
    request.on("end", () => {
      handleRequest(JSON.parse(Buffer.concat(chunks).toString())).then(
        (result) => response.end(JSON.stringify(result)),
        (error: Error & { code?: string }) =>
          response.writeHead(400).end(JSON.stringify({ message: error.message, code: error.code })),
      );
    });
  });
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  return server;
}

/** Opens a database on Neon's HTTP driver, whose requests go to a local server. */
export async function openNeonHttp(driverFixture: string, url: string) {
  const proxy = await startHttpProxy(url);
  const folder = join(installFixture(`test/support/matrix/${driverFixture}`), "node_modules");
  const load = async (file: string) => import(pathToFileURL(join(folder, file)).href);
  const { neon, neonConfig } = await load("@neondatabase/serverless/index.mjs");
  // Set the endpoint first, so that the driver never contacts another host.
  neonConfig.fetchEndpoint = `http://127.0.0.1:${(proxy.address() as AddressInfo).port}/sql`;
  const { drizzle } = await load("drizzle-orm/neon-http/index.js");
  const db: ReturnType<typeof drizzleNeonHttp> = drizzle({ client: neon(url) });
  return { db, close: async () => void proxy.close() };
}
