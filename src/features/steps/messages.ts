import type { TableNames } from "../../db/table-names.js";
import type { MessageMap } from "../../define/messages.js";
import { createSend as create, type SendMessage } from "./enqueue.js";

export * from "../../define/messages.js";
export { MESSAGE_SENT, type SendMessage } from "./enqueue.js";
export const sendMessageTemplate = (tables: TableNames): TableNames => tables;
export const createSend = <S extends MessageMap>(given: {
  messages: S;
  maxPayloadBytes: number;
  statement: TableNames;
}): SendMessage<S>["send"] => create(given.statement, given.messages, given.maxPayloadBytes);
