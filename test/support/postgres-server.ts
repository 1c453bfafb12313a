import {
  type PostgresServer,
  type PostgresServerOptions,
  startPostgresServer as startServer,
} from "../../examples/support/postgres-server.js";
import { assertMajor, locatePostgres } from "./postgres-programs.js";

export type { PostgresServer } from "../../examples/support/postgres-server.js";

/** Starts a server of the version under test, which a test may restart or crash. */
export async function startPostgresServer(
  options: Pick<PostgresServerOptions, "settings" | "onLog"> = {},
): Promise<PostgresServer> {
  const server = await startServer({ ...options, ...locatePostgres() });
  try {
    assertMajor(server.version);
  } catch (error) {
    await server.dispose();
    throw error;
  }
  return server;
}
