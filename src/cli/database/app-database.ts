/** Finds out which database the app's own `db` connects to, without connecting. */
import { getClient } from "../../db/destination.js";

/** postgres.js has lists of hosts and ports. */
type DriverOptions = Readonly<Partial<Record<"host" | "port" | "user" | "database", unknown>>>;

interface DriverClient {
  readonly options?: DriverOptions & { readonly connectionString?: string };
  /** Set by `drizzle-orm/postgres`. */
  readonly cfg?: DriverOptions;
  /** A node-postgres pool leaves it to its clients to apply defaults and variables. */
  readonly Client?: new (
    options: unknown,
  ) => DriverClient;
  readonly connectionParameters?: DriverOptions;
}

/** The URL is not for connecting. Returns undefined if the driver does not tell, as with PGlite. */
export function getAppUrl(db: object): string | undefined {
  const client: DriverClient = Object(getClient(Reflect.get(db, "$primary") ?? db));
  const { options, cfg, Client } = client;
  if (options?.connectionString) return options.connectionString;
  const { connectionParameters } = Client && options ? new Client(options) : client;
  return formatUrl(connectionParameters ?? cfg ?? options ?? {});
}

function formatUrl(options: DriverOptions): string | undefined {
  const { host, port, user, database } = options;
  const encode = (part: unknown): string =>
    typeof part === "string" ? encodeURIComponent(part) : "";
  if (!host || !database) return undefined;
  const servers = [host].flat().map((name, index) => {
    const address = typeof name === "string" && name.includes(":") ? `[${name}]` : encode(name);
    return `${address}:${Number([port].flat()[index] ?? 5432)}`;
  });
  return `postgres://${encode(user)}@${servers.join()}/${encode(database)}`;
}
