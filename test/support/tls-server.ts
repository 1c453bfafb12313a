import { spawnSync } from "node:child_process";
import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { writeCertificate } from "./certificate.js";
import { startPostgresServer } from "./postgres-server.js";
import { requireInCi } from "./programs.js";

/** A server that requires TLS, except for the database `in_clear`, which rejects TLS. */
export interface TlsServer {
  /** Superuser connection URL without TLS parameters. */
  readonly url: string;
  /** The server's self-signed certificate as PEM. Also valid as a client certificate. */
  readonly certificate: string;
  readonly key: string;
  /** Server log lines for connections that were rejected for not using TLS. */
  plaintextAttempts(): readonly string[];
  dispose(): Promise<void>;
}

export const hasOpenSsl = (): boolean =>
  requireInCi("openssl", spawnSync("openssl", ["version"]).status === 0);

/** The role `certified` must also present a client certificate. */
const PG_HBA_RULES = `
hostnossl in_clear all all password
hostssl in_clear all all reject
hostssl all certified all password clientcert=verify-ca
hostssl all all all password`;

/** Starts a server of the test's own, with a new certificate for 127.0.0.1. */
export async function startTlsServer(): Promise<TlsServer> {
  const folder = mkdtempSync(join(tmpdir(), "drizzle-queue-tls-"));
  chmodSync(folder, 0o755);
  const certificateFile = join(folder, "certificate.pem");
  const keyFile = join(folder, "key.pem");
  const rulesFile = join(folder, "pg_hba.conf");
  writeCertificate(certificateFile, keyFile);
  writeFileSync(rulesFile, `${PG_HBA_RULES}\n`);
  const server = await startPostgresServer({
    settings: {
      ssl: "on",
      ssl_cert_file: certificateFile,
      ssl_ca_file: certificateFile,
      ssl_key_file: keyFile,
      hba_file: rulesFile,
    },
  });
  return {
    url: server.url,
    certificate: readFileSync(certificateFile, "utf8"),
    key: readFileSync(keyFile, "utf8"),
    plaintextAttempts: () =>
      server.log().match(/^.*no pg_hba.conf entry.*no encryption.*$/gm) ?? [],
    async dispose() {
      await server.dispose();
      rmSync(folder, { recursive: true });
    },
  };
}
