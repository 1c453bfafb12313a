/** Sends the message that a job waits for, as that job's tenant. */

import { toCurrentInput } from "../../admin/requeue/typed-input.js";
import type { ActionDetails } from "../../base/action-event.js";
import type { PgDatabase, PgExecutor } from "../../db/executor.js";
import { statement, type Values } from "../../db/statements/statement.js";
import { transactWithLimit } from "../../db/transactions/transaction-settings.js";
import { addTenantPrefix, resolveTenant } from "../../define/tenant.js";
import { callDefinition } from "../../enqueue/definition-errors.js";
import { toExecutor } from "../../feature-admin/arguments.js";
import { reportAction } from "../../feature-admin/report-action.js";
import type { StoredStep } from "../../features/steps/admin.js";
import { unreadMessagesSql } from "../../features/steps/sql/messages.js";
import { canReadTable } from "../../row/installed.js";
import { getMessageWaits, type MessageRef } from "./facts.js";
import type { ActingScope } from "./read-facts.js";

interface SendingScope extends ActingScope {
  readonly appQueue: ActingScope["appQueue"] & {
    send(tx: PgExecutor, name: string, key: string, ...rest: [unknown, unknown]): Promise<unknown>;
  };
}

interface Answer extends MessageRef {
  readonly value: unknown;
  /** Whether the message may reach all tenants, if the job has none. */
  readonly allTenants: boolean;
  /** Whether to refuse if the wait has a message already. Its next wait would get this one. */
  readonly isOnlyAnswer: boolean;
}

export type SendToJobResult = "sent" | "not_waiting" | "answered" | "no_tenant";

export async function sendToJob(
  scope: SendingScope,
  id: number,
  { value, isOnlyAnswer, ...answer }: Answer,
): Promise<SendToJobResult> {
  const { admin, appQueue, db } = scope;
  const { message, key } = answer;
  const job = await admin.getJob(db, id);
  const { steps } = await admin.listSteps(db, id, { maxValueBytes: 0 });
  const [wait] = getMessageWaits(job, steps, answer);
  if (job === undefined || wait === undefined) return "not_waiting";
  const { tenant, ...sender } = getSender(appQueue, job.context);
  if (sender.allTenants && !answer.allTenants) return "no_tenant";
  const idempotencyKey = isOnlyAnswer ? getAnswerKey(id, tenant, wait, steps) : null;
  if (idempotencyKey && (await isAnswered(scope, { id, step: wait.name, message, idempotencyKey })))
    return "answered";
  const describe = (): ActionDetails => ({ action: "send", target: message });
  await reportAction(appQueue, db, describe, async ({ jobIds }) => {
    await transactWithLimit(db as PgDatabase, (tx) =>
      appQueue.send(tx, message, key, value, { ...sender, idempotencyKey }),
    );
    jobIds.add(id);
  });
  return "sent";
}

function getSender(
  { jobContext }: ActingScope["appQueue"],
  stored: unknown,
): Readonly<{ tenant: string | null; context: unknown; allTenants: boolean }> {
  const { tenant } = callDefinition(() => resolveTenant(jobContext, stored));
  const context = jobContext && (toCurrentInput(jobContext.schema, stored) ?? null);
  return { tenant, context, allTenants: Boolean(jobContext?.tenant) && tenant === null };
}

/** Waits that begin together have the same start, so the key also says whose turn it is. */
function getAnswerKey(
  id: number,
  tenant: string | null,
  wait: StoredStep,
  steps: readonly StoredStep[],
): string {
  const ended = steps.filter(
    (step) => step.endedAt && step.message === wait.message && step.key === wait.key,
  );
  const key = `answer:${id}:${Number(wait.startedAt)}:${ended.length}`;
  return tenant === null ? key : addTenantPrefix(tenant, key);
}

const FIND_UNREAD_MESSAGE = statement(
  "find_unread_message",
  `select message.id from {steps} as wait cross join lateral (${unreadMessagesSql("$id::bigint")}) as message
  where wait.job_id = $id::bigint and wait.kind = 'message' and wait.name = $step::text`,
);

const FIND_ANSWER = statement(
  "find_answer",
  "select id from {messages} where name = $message::text and idempotency_key = $idempotencyKey::text",
);

/**
 * A wait stays open until a worker has read its message. The role `app` cannot read which messages
 * are pending, so it finds only an operator's, by its idempotency key.
 */
async function isAnswered({ db, tables }: ActingScope, values: Values): Promise<boolean> {
  const executor = toExecutor("send", db);
  const mayRead = await canReadTable(executor, tables, "messages");
  return (
    (await executor.run((mayRead ? FIND_UNREAD_MESSAGE : FIND_ANSWER)(tables, values))).length > 0
  );
}
