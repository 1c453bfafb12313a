/**
 * Records which dashboard forms were submitted (ADR 0023). A receipt is a delivered message with an
 * empty name, which no job can wait for. The `app` role may not update a message, or read `sent_at`
 * or `value`. So a key starts with a date, and a second receipt has the result in `input_hash`.
 */
import { statement } from "../../db/statements/statement.js";

const RESULT_KEY_SQL = "concat($key::text, ' result')";

const insertReceiptSql = (key: string, result: string, condition: string): string => `
  insert into {messages} (name, key, value, idempotency_key, input_hash, delivered_at)
  select '', '', 'null', ${key}, convert_to(${result}::text, 'UTF8'), statement_timestamp() where ${condition}
  on conflict do nothing`;

export const INSERT_RECEIPT = statement(
  "insert_receipt",
  `
  with receipt as (${insertReceiptSql("$key::text", "null", "true")} returning true)
  select exists (select from receipt) as inserted,
    (select convert_from(input_hash, 'UTF8') from {messages} where name = '' and idempotency_key = ${RESULT_KEY_SQL}) as result`,
);

/** Also deletes old receipts, since workers prune messages only in apps that use them. */
export const CLOSE_RECEIPT = statement(
  "close_receipt",
  `
  with result as (${insertReceiptSql(RESULT_KEY_SQL, "$result", "$result::text is not null")})
  delete from {messages} where name = '' and (idempotency_key = $key::text and $withdraws::boolean or idempotency_key < $before::text)`,
);
