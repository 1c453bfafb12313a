import type { $ZodType, $ZodUndefined, $ZodVoid, input, output } from "zod/v4/core";
import { checkText, invalidOption, isObject } from "../../base/options.js";
import {
  drizzleExecutor,
  isTransaction,
  type PgExecutor,
  type RequireTx,
} from "../../db/executor.js";
import { type Template, template } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { checkSchema } from "../../define/changed-shape.js";
import type { JobKey } from "../../define/job-definition.js";
import { parseMessage } from "../../define/parse-payload.js";
import { IS_ALIVE } from "../../enqueue/new-job.js";
import { messageKeyOf } from "../../enqueue/options.js";
import { QueueError } from "../../errors.js";
import { NOTE_FIRST_SENT } from "../../row/insert.js";

/** The messages that an app sends to jobs that wait, by their names: a schema for each. */
export type MessageMap = Readonly<Record<string, $ZodType>>;

/** The messages of an app that declares none. */
export type NoMessages = Readonly<Record<never, never>>;

/** What `send` takes: the schema's input. */
export type MessageInput<S> = S extends $ZodType ? input<S> : never;

/** What a job hears: the schema's output. */
export type MessageOutput<S> = S extends $ZodType ? output<S> : never;

/**
 * What a wait with a time hears. A message without a value is `true`, since undefined means that the time is over.
 *
 * `Wanted` is what the caller takes it for. If that is `void`, the value is ignored, as in programs for 0.2.0.
 */
export type HeardInTime<S, Wanted> = S extends $ZodVoid | $ZodUndefined
  ? unknown extends Wanted
    ? true
    : void extends Wanted
      ? Wanted
      : true
  : MessageOutput<S>;

/** Whether a message has no value, as {@link HeardInTime} tells it. */
export const hasNoValue = ({ _zod: { def } }: $ZodType): boolean =>
  def.type === "void" || def.type === "undefined";

/** The message map of a queue. */
export type MessagesOf<Q> = Q extends { readonly messages: infer S extends MessageMap }
  ? S
  : NoMessages;

/** @throws {QueueError} `INVALID_OPTION` when a name or a schema is not valid. */
export function checkMessages(messages: MessageMap = {}): MessageMap {
  if (!isObject(messages)) throw invalidOption("createQueue(): messages", "an object", messages);
  const checked: Record<string, $ZodType> = Object.create(null);
  for (const [name, schema] of Object.entries(messages)) {
    const of = `createQueue(): messages.${name}`;
    checkText(of, name);
    checkSchema(of, schema);
    checked[name] = schema;
  }
  return Object.freeze(checked);
}

/**
 * Finds the schema of a message.
 *
 * @throws {QueueError} `INVALID_OPTION` when no message has this name.
 */
export function messageSchema(messages: MessageMap, name: string): $ZodType {
  const schema = messages[name];
  if (schema !== undefined) return schema;
  const known = Object.keys(messages).join(", ") || "none";
  throw new QueueError(
    "INVALID_OPTION",
    `No message ${JSON.stringify(String(name).slice(0, 128))} is declared. Known are: ${known}. Add it to createQueue({ messages }).`,
  );
}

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

/** The payload of a notification that is for every worker: a message was sent. */
export const MESSAGE_SENT = "message";

/** The statement that sends a message: a plain insert, which nobody waits for. */
export const sendMessageTemplate = (tables: TableNames): Template =>
  template(
    "send_message",
    `insert into {messages} (name, key, value, sent_at)
      select $name::text, $key::text, $value::text::jsonb, statement_timestamp()
      -- The transaction gets its number before the message gets its id. The mark in taken-messages.ts relies on that.
      where pg_current_xact_id() is not null
      returning id::text as id, (
        select count(pg_notify('{channel}', '${MESSAGE_SENT}')) from (select from {workers} where waiting and ${IS_ALIVE} limit 1) as worker
      ) as told, ${NOTE_FIRST_SENT} as noted`,
    tables,
  );

/** Classes of errors, each by the name under which its errors are stored. */
export type ErrorClasses = Readonly<Record<string, abstract new (...given: never[]) => unknown>>;

/** @throws {QueueError} `INVALID_OPTION` when a name or a class is not valid. */
export function checkErrorClasses(classes: ErrorClasses = {}): ErrorClasses {
  const of = "createQueue(): errorClasses";
  if (!isObject(classes) || Array.isArray(classes))
    throw invalidOption(of, "an object of classes, such as { CardDeclined }", classes);
  for (const [name, given] of Object.entries(classes)) {
    checkText(`${of}.${name}`, name);
    if (typeof given !== "function" || !given.prototype)
      throw invalidOption(`${of}.${name}`, "a class", given);
  }
  return Object.freeze({ ...classes });
}
