/** The ways by which a serverless app reaches a benchmark's own server. */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { writeCertificate } from "../../test/support/certificate.js";
import { pgBouncerTracksStatements, startPgBouncer } from "../../test/support/pgbouncer.js";
import { POOL_SIZE } from "./app-entries.js";
import type { BenchContext } from "./benchmark.js";
import { startDelayProxy } from "./delay.js";

/** Calls `run` with a context whose URLs lead to the server by some route. */
export type Route = <T>(
  bench: BenchContext,
  run: (bench: BenchContext) => Promise<T>,
) => Promise<T>;

export const directly: Route = (bench, run) => run(bench);

export const behindPgBouncer: Route = async (bench, run) => {
  const tracking = pgBouncerTracksStatements() ? ["max_prepared_statements = 200"] : [];
  const bouncer = await startPgBouncer(bench.server.directUrl, 2 * POOL_SIZE, {
    settings: [...tracking, "server_round_robin = 0"],
  });
  const urlOf = (database: string): string => new URL(database, bouncer.url).href;
  const delay = await startDelayProxy({ urlOf }, bench.delayMs);
  try {
    return await run({ ...bench, delay, server: { ...bench.server, urlOf: delay.urlOf } });
  } finally {
    await delay.dispose();
    await bouncer.stop();
  }
};

/** The apps' databases require TLS. The benchmark manages the server through `postgres`. */
const TLS_RULES = `host postgres all all password
hostssl all all all scram-sha-256
`;

export const overTls: Route = async (bench, run) => {
  const { server } = bench;
  const [row] = await server.query<{ data_directory: string }>("postgres", "show data_directory");
  if (row === undefined) throw new Error("The server has not named its data directory.");
  const certificate = join(row.data_directory, "server.crt");
  writeCertificate(certificate, join(row.data_directory, "server.key"));
  writeFileSync(join(row.data_directory, "pg_hba.conf"), TLS_RULES);
  await server.query("postgres", "alter system set ssl = on");
  await server.query("postgres", "select pg_reload_conf()");
  const parameters = new URLSearchParams({ sslmode: "verify-full", sslrootcert: certificate });
  const urlOf = (database: string): string => `${server.urlOf(database)}?${parameters.toString()}`;
  return run({ ...bench, server: { ...server, urlOf } });
};
