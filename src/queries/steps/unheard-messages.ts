import { messagesSince, takenEntry, takenIds, takenUpTo } from "./taken-messages.js";

/**
 * SQL for the messages that `wait` of the job `$id` may take: those of its name and key that were sent in time, and that
 * no other wait of the job has taken, in this round or in an earlier one.
 */
export const UNHEARD_MESSAGES = `
  select id, value, sent_at from {messages} as message
  where message.name = wait.message and message.key = wait.key and message.sent_at >= (select ${messagesSince("$id::bigint")})
    and message.id > ${takenUpTo(takenEntry("$id::bigint", "wait"))}
    and message.id not in (
      select message_id from {steps} where job_id = $id::bigint and message_id is not null
      union all select ${takenIds(takenEntry("$id::bigint", "wait"))}
    )`;
