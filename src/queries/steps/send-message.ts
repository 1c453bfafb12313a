import { NOTE_FIRST_SENT } from "../../row/insert.js";
import type { TableNames } from "../../tables/table-names.js";
import { IS_ALIVE } from "../enqueue/enqueue-parts.js";
import { type Template, template } from "../template.js";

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
