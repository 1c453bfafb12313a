import { AxiosError, AxiosHeaders } from "axios";
import { createSeatApp, runBookings } from "./database-0.8.0.js";
import { createReleasedTables } from "./released-tables.js";
import { importRelease, type Version } from "./releases.js";

export const TOKEN = "planted-secret";

function createConflict(data: unknown): AxiosError {
  const config = { headers: new AxiosHeaders({ authorization: `Bearer ${TOKEN}` }), url: "/seats" };
  const headers = new AxiosHeaders({ location: "/seats/12A", "set-cookie": "id=1" });
  const response = { status: 409, statusText: "Conflict", headers, data, config };
  return new AxiosError("Request failed", "ERR_BAD_REQUEST", config, {}, response);
}

/**
 * 0.9.0 added no kind of row, but keeps the true body and headers of a step error's response. This
 * stores a sleeping job that has caught two errors with the given body.
 */
export async function createDatabase090(version: Version, body: unknown) {
  const database = await createReleasedTables(version);
  const release = await importRelease(version);
  const { id } = await createSeatApp(release).enqueueNow(database.db, "book", "12A");
  await runBookings(release, database.db, () => Promise.reject(createConflict(body)));
  return { ...database, id };
}
