import type { Executor } from "../../drizzle/executor.js";
import { isOpen, NEVER, shownDueAt } from "../../row/states.js";
import type { TableNames } from "../../tables/table-names.js";
import { textList } from "../list-literals.js";
import { withoutJit } from "../operate/without-jit.js";
import { template } from "../template.js";
import { isOwnStep } from "./left-over.js";

/** The jobs of one name that wait for one message, and for no time: nothing else wakes them. */
export interface MessageWaits {
  /** Their name in the table. */
  readonly name: string;
  readonly message: string;
  readonly ids: readonly number[];
}

const text = `
  select json_build_object('name', job.name, 'message', message, 'ids', array_agg(distinct job_id order by job_id))::text as waits
  from {steps} as step
  cross join lateral (
    select name, queue from {jobs}
    where id = step.job_id and ${isOpen()} and ${shownDueAt()} = ${NEVER} limit 1
  ) as job
  where message is not null and ended_at is null and ${isOwnStep("step")}
    and ($queues::text is null or job.queue = any($queues::text::text[]))
  group by job.name, message order by job.name, message`;

/**
 * Lists the jobs that wait for a message without a time. Locks nothing.
 *
 * @param queues Undefined for all queues.
 */
export async function listMessageWaits(
  executor: Executor,
  tables: TableNames,
  queues: readonly string[] | undefined,
): Promise<readonly MessageWaits[]> {
  const statement = template("list_message_waits", withoutJit(text, "waits"), tables);
  const rows = await executor.run(statement.bind({ queues: queues ? textList(queues) : null }));
  return rows.map(({ waits }): MessageWaits => JSON.parse(String(waits)));
}
