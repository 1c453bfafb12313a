import { drizzleExecutor, type PgExecutor } from "../drizzle/executor.js";
import { isTransaction, type RequireTx } from "../drizzle/transaction.js";
import { QueueError } from "../errors.js";
import type { Template } from "../queries/template.js";
import type { JobKey } from "../registry/job-definition.js";
import { type MessageInput, type MessageMap, messageSchema } from "../registry/messages.js";
import { parseMessage } from "../registry/parse-payload.js";
import { messageKeyOf } from "./enqueue-options.js";

/** The way to send messages to jobs that wait. */
export interface SendMessage<S extends MessageMap> {
  /**
   * Sends a message as part of the caller's transaction: the jobs that wait for this name and key with `step.waitFor`
   * hear it once that is committed. A job that waits later hears it too, if it was enqueued before, or in the same transaction.
   *
   * It waits for nobody's lock, and works in every isolation level.
   *
   * @throws {QueueError} `INVALID_PAYLOAD` or `INVALID_OPTION` before any SQL; `NOT_A_TRANSACTION` when `tx` is a database.
   * @example
   * await db.transaction((tx) => queue.send(tx, "approved", userId, { by: "ada" }));
   */
  readonly send: <T extends PgExecutor, N extends keyof S & string>(
    tx: T & RequireTx<T>,
    message: N,
    key: JobKey,
    value: MessageInput<S[N]>,
  ) => Promise<void>;
}

/** What it takes to send messages. */
export interface SendParts<S extends MessageMap> {
  readonly messages: S;
  readonly maxPayloadBytes: number;
  readonly statement: Template;
}

/** Makes `send`, which awaits nothing before its statement is sent. */
export function createSend<S extends MessageMap>({
  messages,
  maxPayloadBytes,
  statement,
}: SendParts<S>): SendMessage<S>["send"] {
  return async (tx: PgExecutor, name: string, givenKey: JobKey, given: unknown) => {
    if (!isTransaction(tx))
      throw new QueueError(
        "NOT_A_TRANSACTION",
        "send() needs the `tx` of db.transaction(async (tx) => …).",
      );
    const schema = messageSchema(messages, name);
    const key = messageKeyOf(`Message "${name}": key`, givenKey);
    const value = parseMessage(name, schema, given, maxPayloadBytes);
    await drizzleExecutor(tx).run(statement.bind({ name, key, value }));
  };
}
