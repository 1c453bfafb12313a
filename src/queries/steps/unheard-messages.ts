/** Since when the messages of the job `$id` count. */
const SINCE = `greatest(
  (select created_at from {jobs} where id = $id::bigint),
  (select started_at from {steps} where job_id = $id::bigint and kind = 'start')
)`;

/** SQL for the messages that `wait` of the job `$id` may take: those of its name and key that were sent in time, and that no other wait of the job has taken. */
export const UNHEARD_MESSAGES = `
  select id, value, sent_at from {messages} as message
  where message.name = wait.message and message.key = wait.key and message.sent_at >= (select ${SINCE})
    and message.id not in (select message_id from {steps} where job_id = $id::bigint and message_id is not null)`;
