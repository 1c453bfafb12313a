/** The `sql` command, which prints optional migration SQL without connecting to a database. */
import { checkString } from "../../base/options.js";
import { citusSql } from "../../db/citus.js";
import { ROLES, type Role, roleGrantsSql } from "../../db/grants/roles.js";
import { MAX_IDENTIFIER_BYTES, type TableNames } from "../../db/table-names.js";
import { enqueueFunctionSql } from "../../enqueue/sql-function.js";
import { queueExtrasSql } from "../../schema/create-queue-tables.js";
import { defineCommand, parseIntegerOption, stringOption, UsageError } from "../command.js";

/** The default and maximum match the `maxPayloadBytes` option of `createQueue`. */
const DEFAULT_MAX_PAYLOAD_BYTES = 1_048_576;
const PAYLOAD_BYTES_CEILING = 33_554_432;

export const sql = defineCommand({
  usage: "",
  about: `Print SQL that applies the recommended storage settings to the jobs table, reducing server load.
The command does not connect to a database. The SQL is safe to run more than once.

With --grants, print the GRANT statements for one of these roles:

  enqueue   Enqueues jobs, but cannot read payloads or change jobs
  app       Enqueues, reads and changes jobs, sends messages and stores user schedules
  worker    Like app, and runs jobs and schedules
  viewer    Reads jobs with their payloads, and changes nothing
  operator  Like app, and pauses queues, changes limits, deletes jobs and erases tenants`,
  options: {
    grants: stringOption("role", "Print the grants of this role instead"),
    to: stringOption("name", "The existing database role that receives these grants"),
    enqueue: {
      type: "boolean",
      about: "Print functions for enqueuing from triggers or other languages instead",
    },
    citus: {
      type: "boolean",
      about: "Print the triggers that Citus needs for atomic commits instead",
    },
    "max-payload-bytes": stringOption(
      "n",
      `Maximum payload size that these functions accept (default: ${DEFAULT_MAX_PAYLOAD_BYTES})`,
    ),
  },
  examples: [
    "sql | psql -v ON_ERROR_STOP=1 $DATABASE_URL",
    "sql > drizzle/0001_queue_extras.sql   # after: npx drizzle-kit generate --custom --name queue_extras",
    "sql --grants worker --to app_worker | psql -v ON_ERROR_STOP=1 $DATABASE_URL",
    "sql --enqueue | psql -v ON_ERROR_STOP=1 $DATABASE_URL",
    "sql --citus > drizzle/0002_queue_citus.sql",
  ],
  async run({ target: { tables }, options }) {
    const { grants, to, enqueue, citus, "max-payload-bytes": maxBytesOption } = options;
    const kinds = ["grants", "enqueue", "citus"].filter((kind) => kind in options);
    if (kinds.length > 1)
      throw new UsageError(
        `--${kinds.join(" and --")} print different SQL. Run the command for each.`,
      );
    if (to !== undefined && grants === undefined) throw new UsageError("--to requires --grants.");
    if (maxBytesOption !== undefined && !enqueue)
      throw new UsageError("--max-payload-bytes requires --enqueue.");
    const { schema, prefix } = tables;
    let ddl = queueExtrasSql({ schema, prefix });
    if (grants !== undefined) ddl = grantsSql(tables, grants, to);
    if (enqueue) ddl = enqueueFunctionSql(tables, parseMaxPayloadBytes(maxBytesOption));
    if (citus) ddl = citusSql(tables);
    return { data: { sql: ddl }, text: () => ddl };
  },
});

function parseMaxPayloadBytes(text: string | undefined): number {
  const maxBytes = parseIntegerOption("--max-payload-bytes", text) ?? DEFAULT_MAX_PAYLOAD_BYTES;
  if (maxBytes >= 1 && maxBytes <= PAYLOAD_BYTES_CEILING) return maxBytes;
  throw new UsageError(
    `--max-payload-bytes must be from 1 to ${PAYLOAD_BYTES_CEILING}, got ${maxBytes}.`,
  );
}

const isRole = (name: string): name is Role => Object.hasOwn(ROLES, name);

function grantsSql(tables: TableNames, role: string, grantee: string | undefined): string {
  if (!isRole(role))
    throw new UsageError(
      `--grants must be one of ${Object.keys(ROLES).join(", ")}, got "${role}".`,
    );
  if (grantee === undefined)
    throw new UsageError("--grants requires --to, the database role that receives the grants.");
  checkString("--to", grantee, MAX_IDENTIFIER_BYTES);
  // PostgreSQL reads this name as PUBLIC even in quotes.
  if (grantee === "public")
    throw new UsageError("--to public would give every role access to the queue. Name one role.");
  return roleGrantsSql(tables, role, grantee);
}
