import { execFileSync } from "node:child_process";
import { chownSync } from "node:fs";
import { unprivilegedUser } from "../../examples/support/postgres-binaries.js";

/** Writes a self-signed certificate for 127.0.0.1, and a key that a PostgreSQL server may read. */
export function writeCertificate(certificateFile: string, keyFile: string): void {
  const request =
    "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 1 -subj /CN=localhost -addext subjectAltName=DNS:localhost,IP:127.0.0.1";
  execFileSync("openssl", [...request.split(" "), "-keyout", keyFile, "-out", certificateFile], {
    stdio: "ignore",
  });
  const { uid, gid } = unprivilegedUser();
  if (uid !== undefined && gid !== undefined) chownSync(keyFile, uid, gid);
}
