import { examine } from "../../admin/doctor/examine.js";
import type { Finding } from "../../admin/doctor/finding.js";
import { drizzleExecutor } from "../../db/executor.js";
import { shareSessions } from "../../db/session-check.js";
import { enqueueFunctionSql } from "../../enqueue/sql-function.js";
import { queueExtrasSql } from "../../schema/create-queue-tables.js";
import { integerOf, UsageError } from "../arguments.js";
import { defineCommand } from "../command.js";
import { type Output, printable, wrapped } from "../output.js";

export const doctor = defineCommand({
  takes: "",
  about: `Looks for what goes wrong in installations, and says what to do about it. Changes nothing.

  error    jobs do not run, or soon will not
  warning  they run late, cost more and more, or strangers can reach them
  hint     it may be as it should be; the exit code is 0 where there is nothing else`,
  options: {},
  examples: ["doctor", "doctor --json | jq '.findings[].check'"],
  async run({ tables, open }) {
    const queue = await open({ evenIfHidden: true });
    const other = await open({ evenIfHidden: true });
    const isPooled = await shareSessions(drizzleExecutor(queue.db), drizzleExecutor(other.db));
    const { admin } = queue;
    const { server, findings } = await queue.look((tx) => examine(tx, { admin, tables, isPooled }));
    const { database, version } = server;
    return {
      data: { database, version, findings },
      isWrong: findings.some(({ level }) => level !== "hint"),
      text: (output) =>
        [
          output.styled("dim", `Database ${printable(database)}, PostgreSQL ${version}`),
          ...findings.map((finding) => findingText(output, finding)),
          ...(findings.length === 0 ? ["Nothing is wrong."] : []),
        ].join("\n\n"),
    };
  },
});

const STYLES = { error: "red", warning: "yellow", hint: "cyan" } as const;
const INDENT = " ".repeat("warning  ".length);

function findingText(output: Output, { level, fact, remedy }: Finding): string {
  const head = output.styled(STYLES[level], level.padEnd(INDENT.length));
  const lines = [fact, remedy].map((text) => wrapped(output, printable(text), INDENT));
  return `${head}${lines.join(`\n${INDENT}`)}`;
}

/** As for `maxPayloadBytes` of `createQueue`. */
const USUAL_BYTES = 65_536;
const MOST_BYTES = 33_554_432;

export const sql = defineCommand({
  takes: "",
  about: `Prints the storage settings of the jobs table as SQL: jobs cost the server less with them.
It changes nothing by itself, and needs no database. The SQL may run again and again.`,
  options: {
    enqueue: {
      type: "boolean",
      about: "print functions instead, by which triggers and other languages enqueue",
    },
    "max-payload-bytes": {
      type: "string",
      value: "n",
      about: `the largest payload that these functions take (${USUAL_BYTES})`,
    },
  },
  examples: [
    "sql | psql $DATABASE_URL",
    "sql > drizzle/0001_queue_extras.sql   # after: npx drizzle-kit generate --custom --name queue_extras",
    "sql --enqueue | psql $DATABASE_URL",
  ],
  async run({ tables, options: { enqueue, "max-payload-bytes": given } }) {
    if (given !== undefined && !enqueue)
      throw new UsageError("--max-payload-bytes needs --enqueue.");
    const maxBytes = given === undefined ? USUAL_BYTES : integerOf("--max-payload-bytes", given);
    if (maxBytes < 1 || maxBytes > MOST_BYTES)
      throw new UsageError(`--max-payload-bytes must be from 1 to ${MOST_BYTES}, got ${maxBytes}.`);
    const { schema, prefix } = tables;
    const text = enqueue
      ? enqueueFunctionSql(tables, maxBytes)
      : queueExtrasSql({ schema, prefix });
    return { data: { sql: text }, text: () => text };
  },
});
