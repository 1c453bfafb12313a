/**
 * Runs a node-postgres pool's connect hooks inside our transaction, whose rollback undoes their
 * role and settings before a pooler reuses the session.
 *
 * Invariant: the session ends up as one of the pool's would, or the hooks reject.
 */
import { createMutex } from "../../base/mutex.js";
import { isObject } from "../../base/options.js";
import { sleep } from "../../base/time.js";
import type { PgPool } from "../drivers/node-postgres.js";
import { labelSql } from "../statements/statement.js";

type Client = InstanceType<PgPool["Client"]>;
type QueryArgument = string | { readonly text?: string; readonly submit?: unknown };

/** Describes the same pool, with hooks that can run in a transaction. */
export const withHooksInSavepoints = (pool: PgPool): PgPool => ({
  Client: pool.Client,
  options: {
    ...pool.options,
    password: pool.options.password,
    onConnect: (client) => runHooks(client, pool),
  },
});

/** On the pool, a failed query undoes only itself. Here each needs a savepoint for that. */
async function runHooks(client: Client, pool: PgPool): Promise<void> {
  const send: (...args: unknown[]) => Promise<unknown> = client.query.bind(client) as never;
  const control = (sql: string): Promise<unknown> => send(labelSql("connect_hook", sql));
  const mutex = createMutex();
  let count = 0;
  let isInTransaction = true;
  let isDone = false;
  const run = async (query: QueryArgument, values: unknown): Promise<unknown> => {
    // The end of a hook's own transaction would end ours, and its rollback would undo a role.
    const text = typeof query === "string" ? query : query.text;
    if (isInTransaction && /^\s*(begin|start)\b/i.test(text ?? "")) {
      isInTransaction = false;
      await control("commit");
    }
    if (!isInTransaction) return send(query, values);
    await control("savepoint hook");
    const result = await Promise.resolve(send(query, values)).catch(async (error: unknown) => {
      await control("rollback to hook");
      throw error;
    });
    // A transaction that began after a comment, or within a script, has committed ours too.
    if ([result].flat().some((each) => isObject(each) && each["command"] === "COMMIT"))
      isInTransaction = false;
    return result;
  };
  Reflect.set(client, "query", (query: QueryArgument, ...rest: unknown[]): unknown => {
    if (isDone) return send(query, ...rest);
    count += 1;
    const respond = rest.find((each) => typeof each === "function");
    const result = mutex(() => run(query, rest.find(Array.isArray)));
    if (respond) return void result.then((rows) => respond(null, rows), respond as never);
    return typeof query === "object" && query.submit ? query : result;
  });
  await pool.options.onConnect?.(client);
  pool.emit?.("connect", client);
  // Listeners cannot be awaited, so wait until they send no more queries.
  for (let awaited = 0; awaited < count; await sleep(0)) {
    awaited = count;
    await mutex(async () => {});
  }
  isDone = true;
  // The release fails if a hook has aborted or ended the transaction in a way that we missed.
  if (count > 0) await control(isInTransaction ? "release hook" : "begin");
}
