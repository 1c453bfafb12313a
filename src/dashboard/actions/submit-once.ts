/**
 * Makes a form act once, however often and to whichever process it is submitted.
 *
 * Invariant: a submission acts only after it has inserted its receipt under a unique index. The
 * receipt is withdrawn only if the submission is known to have changed nothing.
 */
import { DELETE_RECEIPTS, INSERT_RECEIPT } from "../../admin/sql/form-receipts.js";
import { toExecutor } from "../../admin-shared/arguments.js";
import { isPermissionDenied, isSerializationFailure } from "../../db/errors/sql-errors.js";
import {
  isTransaction,
  type PgDatabase,
  type PgExecutor,
  type Row,
  type Statement,
} from "../../db/executor.js";
import { isQueueError, usageError } from "../../errors.js";
import type { PageRequest } from "../request.js";
import { type Markup, markupToString, rawHtml } from "../ui/html.js";
import { hiddenInput } from "../ui/widgets.js";

const TOKEN_FIELD = "once";
const MAX_FORM_AGE_DAYS = 7;

/** Fields that the dashboard fills in, and that differ if the browser loads a page again. */
const VOLATILE_FIELDS: ReadonlySet<string> = new Set([
  "seen",
  "shown",
  "preview",
  "dueAt",
  "retryOnly",
]);

const REFUSALS: ReadonlySet<string> = new Set([
  "INVALID_OPTION",
  "INVALID_PAYLOAD",
  "IDEMPOTENCY_CONFLICT",
  "BACKLOG_FULL",
]);

const dateDaysAgo = (days: number): string =>
  new Date(Date.now() - days * 86_400_000).toISOString().slice(0, 10);

/** Adds a token to every form that posts, so that no page can forget it. */
export function addFormTokens(page: Markup, inherited?: string): Markup {
  const token = inherited ?? `${dateDaysAgo(0)}_${crypto.randomUUID()}`;
  const input = markupToString(hiddenInput(TOKEN_FIELD, token));
  return rawHtml(
    markupToString(page).replaceAll(/<form [^>]*method="post"[^>]*>/g, (tag) => tag + input),
  );
}

/** A submitted form. */
export interface Submission {
  readonly form: URLSearchParams;
  /** Identifies the view of the page. Scripts send none. */
  readonly token: string | undefined;
  readonly onError: (error: unknown) => void;
}

/** Removes the token from a form's fields, and returns it. */
export function takeToken(form: URLSearchParams): string | undefined {
  const token = form.get(TOKEN_FIELD) ?? undefined;
  form.delete(TOKEN_FIELD);
  return token;
}

/**
 * Calls `act`, or returns undefined if this form was already submitted with the same values.
 *
 * @param act Returns a string if it has acted, or else a refusal or a request for confirmation.
 * @throws {QueueError} `INVALID_OPTION` if the form is so old that its receipt may be gone.
 */
export async function submitOnce<Refusal extends object>(
  request: PageRequest,
  { form, token, onError }: Submission,
  act: () => Promise<string | Refusal>,
): Promise<string | Refusal | undefined> {
  if (token === undefined) return act();
  const key = await getReceiptKey(token, form);
  const { db, tables } = request;
  try {
    if ((await runIsolated(db, INSERT_RECEIPT(tables, { key }))).length === 0) return undefined;
  } catch (error) {
    // Above READ COMMITTED, this is how a concurrent insert of the same key fails.
    if (isSerializationFailure(error)) return undefined;
    if (!isPermissionDenied(error)) throw error;
    // A role that is narrower than `app` keeps its actions.
    onError(error);
    return act();
  }
  let isUnused = false;
  try {
    const outcome = await act();
    isUnused = typeof outcome !== "string";
    return outcome;
  } catch (error) {
    isUnused = isQueueError(error) && REFUSALS.has(error.code);
    throw error;
  } finally {
    const values = { key: isUnused ? key : null, before: dateDaysAgo(MAX_FORM_AGE_DAYS + 1) };
    await runIsolated(db, DELETE_RECEIPTS(tables, values)).catch(onError);
  }
}

async function getReceiptKey(token: string, form: URLSearchParams): Promise<string> {
  const [date = ""] = /^\d{4}-\d\d-\d\d/.exec(token) ?? [];
  if (date < dateDaysAgo(MAX_FORM_AGE_DAYS))
    throw usageError(
      `The form is more than ${MAX_FORM_AGE_DAYS} days old, so nothing was changed. Open its page again.`,
    );
  const fields = [...form].filter(([name]) => !VOLATILE_FIELDS.has(name));
  return `${date}_${await hashText(JSON.stringify([token, fields]))}`;
}

export async function hashText(text: string): Promise<string> {
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(text));
  return btoa(String.fromCharCode(...new Uint8Array(digest)));
}

/** In the app's transaction, a savepoint keeps a missing grant from aborting it. */
function runIsolated(db: PgExecutor, statement: Statement): Promise<readonly Row[]> {
  const run = (target: PgExecutor): Promise<readonly Row[]> =>
    toExecutor("dashboard", target).run(statement);
  return isTransaction(db)
    ? ((db as PgDatabase).transaction(run) as Promise<readonly Row[]>)
    : run(db);
}
