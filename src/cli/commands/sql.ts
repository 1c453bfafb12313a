/** The `sql` command, which prints optional migration SQL without connecting to a database. */
import { citusSql } from "../../db/citus.js";
import { enqueueFunctionSql } from "../../enqueue/sql-function.js";
import { queueExtrasSql } from "../../schema/create-queue-tables.js";
import { defineCommand, parseIntegerOption, stringOption, UsageError } from "../command.js";

/** The default and maximum match the `maxPayloadBytes` option of `createQueue`. */
const DEFAULT_MAX_PAYLOAD_BYTES = 1_048_576;
const PAYLOAD_BYTES_CEILING = 33_554_432;

export const sql = defineCommand({
  usage: "",
  about: `Print SQL that applies the recommended storage settings to the jobs table, reducing server load.
The command does not connect to a database. The SQL is safe to run more than once.`,
  options: {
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
    "sql | psql $DATABASE_URL",
    "sql > drizzle/0001_queue_extras.sql   # after: npx drizzle-kit generate --custom --name queue_extras",
    "sql --enqueue | psql $DATABASE_URL",
    "sql --citus > drizzle/0002_queue_citus.sql",
  ],
  async run({ tables, options: { enqueue, citus, "max-payload-bytes": maxBytesOption } }) {
    if (enqueue && citus)
      throw new UsageError("--enqueue and --citus print different SQL. Run the command for each.");
    if (maxBytesOption !== undefined && !enqueue)
      throw new UsageError("--max-payload-bytes requires --enqueue.");
    const maxBytes =
      parseIntegerOption("--max-payload-bytes", maxBytesOption) ?? DEFAULT_MAX_PAYLOAD_BYTES;
    if (maxBytes < 1 || maxBytes > PAYLOAD_BYTES_CEILING)
      throw new UsageError(
        `--max-payload-bytes must be from 1 to ${PAYLOAD_BYTES_CEILING}, got ${maxBytes}.`,
      );
    const { schema, prefix } = tables;
    let ddl = queueExtrasSql({ schema, prefix });
    if (enqueue) ddl = enqueueFunctionSql(tables, maxBytes);
    if (citus) ddl = citusSql(tables);
    return { data: { sql: ddl }, text: () => ddl };
  },
});
