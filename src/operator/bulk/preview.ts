/** Says what a plan will do, in the dashboard and the CLI. It only reads. */

import { changeJobs, type JobResult } from "../../admin/change/change-jobs.js";
import { sortIds } from "../../admin/change/relatives-sql.js";
import { isServerError, sqlState } from "../../db/errors/sql-errors.js";
import { toExecutor } from "../../feature-admin/arguments.js";
import { formatList } from "../../feature-admin/format.js";
import { findOpenChildren } from "../../features/steps/admin.js";
import { ALL_RESULT_MESSAGES } from "../text/result-messages.js";
import { formatJobs } from "./describe-plan.js";
import { type ChangePlan, type ChangeScope, getPlannedIds, toOperation, without } from "./plan.js";
import { addRelatives, findWaitingParents, type Kinship } from "./relatives-sql.js";
import { previewRequeue } from "./requeue-preview.js";
import { type JobTally, type PreviewCall, readCircumstances, tallyJobs } from "./tally-sql.js";

const LABELS = {
  selected: "Selected",
  parents: "Added: parents",
  children: "Added: children",
  relatives: "Added: parents and children",
  scheduled: "Left alone: sleeping or due later",
  unchanged: "Left alone",
  woken: "Parents that wake",
  waiting: "Parents that wake after their other children",
  with_parents: "Including parents would add",
  with_children: "Including children would add",
  with_both: "Including parents and children would add",
} as const;

type RowKind = keyof typeof LABELS;
type Group = readonly [kind: RowKind, ids: readonly number[], label?: string];

const CHANGED_KINDS: readonly RowKind[] = ["selected", "parents", "children", "relatives"];

export interface PreviewRow extends JobTally {
  readonly kind: RowKind;
  readonly label: string;
  readonly ids: readonly number[];
}

export interface ActionPreview {
  readonly changed: readonly number[];
  readonly unchanged: readonly JobResult<string>[];
  readonly rows: readonly PreviewRow[];
  /** The consequences that are easy to overlook in the rows. */
  readonly warnings: readonly string[];
}

export async function previewPlan(scope: ChangeScope, plan: ChangePlan): Promise<ActionPreview> {
  const { db, tables, appQueue: app } = scope;
  const { change, matched, added } = plan;
  const isCancel = change.action === "cancel";
  const call = { executor: toExecutor("preview", db), tables, app };
  const ids = getPlannedIds(plan);
  const changedIds = new Set<number>();
  const dryRun = { ...call, isInTransaction: false, isDryRun: true, changedIds };
  const results = await changeJobs(toOperation(scope, plan), dryRun, ids);
  const unchanged = results.filter(({ id }) => !changedIds.has(id));
  const changed = sortIds([...changedIds]);
  const relatives = without(changed, ids);
  const groups: readonly Group[] = [
    ["selected", without(changed, [relatives, ...added.values()].flat())],
    ...added,
    ["relatives", relatives],
    ["scheduled", without(matched, [...ids, ...relatives])],
    ...groupByAnswer(unchanged),
    ...(isCancel ? await groupRelatives(call, ids, [...added.keys()]) : []),
  ];
  const rows: PreviewRow[] = [];
  for (const [kind, members, label = LABELS[kind]] of groups) {
    if (members.length === 0) continue;
    const cancels = isCancel && (CHANGED_KINDS.includes(kind) || isOption(kind));
    rows.push({ kind, label, ids: members, ...(await tallyJobs(call, members, cancels)) });
  }
  return { changed, unchanged, rows, warnings: describeConsequences(rows, call) };
}

/** For an action that is to follow. If the database fails the preview, it has a warning and no rows. */
export const tryPreviewPlan: typeof previewPlan = (scope, plan) =>
  previewPlan(scope, plan).catch((error: unknown) => {
    if (!isServerError(error)) throw error;
    const warning = `The effects on parents, children and follow-ups could not be counted (database error ${sqlState(error)}).`;
    return { changed: getPlannedIds(plan), unchanged: [], rows: [], warnings: [warning] };
  });

const isOption = (kind: RowKind): boolean => kind.startsWith("with_");

const groupByAnswer = (jobs: readonly JobResult<string>[]): readonly Group[] =>
  [...new Set(jobs.map(({ answer }) => answer))].map((answer) => [
    "unchanged",
    sortIds(jobs.flatMap((job) => (job.answer === answer ? job.id : []))),
    `${LABELS.unchanged}: ${ALL_RESULT_MESSAGES[answer]?.label ?? ALL_RESULT_MESSAGES[answer]?.summary}`,
  ]);

/** The parents that notice the cancellation, and what the options that are off would add. */
async function groupRelatives(
  { executor, tables }: PreviewCall,
  ids: readonly number[],
  enabled: readonly Kinship[],
): Promise<readonly Group[]> {
  const { woken, waiting } = await findWaitingParents(executor, tables, ids);
  const next = {
    parents: woken.concat(waiting),
    children: await findOpenChildren(executor, tables, ids),
  };
  const find = (...kinds: readonly Kinship[]): Promise<readonly number[]> => {
    const nearest = kinds.flatMap((kind) => next[kind]);
    return addRelatives(executor, tables, { selected: ids, nearest }, [...enabled, ...kinds]);
  };
  const [parents, children] = [await find("parents"), await find("children")];
  const separately = new Set([...parents, ...children]).size;
  const both = separately > 0 ? await find("parents", "children") : [];
  return [
    ["woken", woken],
    ["waiting", waiting],
    ["with_parents", parents],
    ["with_children", children],
    ["with_both", both.length > separately ? both : []],
  ];
}

function describeConsequences(
  rows: readonly PreviewRow[],
  { app }: PreviewCall,
): readonly string[] {
  const changed = rows.filter(({ kind }) => CHANGED_KINDS.includes(kind));
  const followUps = changed.reduce((sum, row) => sum + Number(row.followUps ?? 0), 0);
  const started = changed.flatMap(({ names }) =>
    names.flatMap(([name]) => app.jobs[name]?.whenCancelled ?? []),
  );
  const named = started.length > 0 ? `: ${formatList([...new Set(started)], 3)}` : "";
  const own = new Map(changed[0]?.tenants);
  const foreign = changed
    .flatMap(({ tenants }) => tenants)
    .reduce((sum, [tenant, jobs]) => sum + (own.has(tenant) ? 0 : jobs), 0);
  return [
    own.size > 0 && foreign > 0 && `The relatives include ${formatJobs(foreign)} of other tenants.`,
    followUps > 0 &&
      `Cancelling starts a whenCancelled follow-up for ${formatJobs(followUps)}, which may undo or refund the work${named}.`,
    changed.some((row) => row.followUps === "unknown") &&
      "This database role cannot tell whether cancelling starts whenCancelled follow-ups.",
  ].filter((warning) => warning !== false);
}

const MAX_NAMED_ERRORS = 3;

/**
 * Names what the table omits: the jobs' errors, a pause that holds them, and what a requeue repeats.
 *
 * @param filter If it names an error group, the jobs count as that one group.
 */
export async function describeCircumstances(
  scope: ChangeScope,
  plan: ChangePlan,
  filter: { readonly error?: string | undefined } | undefined,
): Promise<readonly string[]> {
  const call = { executor: toExecutor("preview", scope.db), tables: scope.tables };
  const startsJobs = ["requeue", "run-now"].includes(plan.change.action);
  const options = { finds_pauses: startsJobs, is_one_group: filter?.error !== undefined };
  const { errors, isSample, paused } = await readCircumstances(call, getPlannedIds(plan), options);
  const requeue = await previewRequeue(
    scope,
    plan,
    true,
    ({ answer, note }) => answer === "requeued" && note !== undefined,
  );
  // If the requeue names each job, it names their errors too.
  const unnamed = requeue?.answers.length ? [] : errors;
  const count = (jobs: number): string => `${isSample ? "At least " : ""}${formatJobs(jobs)}`;
  const others = unnamed.slice(MAX_NAMED_ERRORS).reduce((sum, { jobs }) => sum + jobs, 0);
  return [
    unnamed
      .slice(0, MAX_NAMED_ERRORS)
      .map(
        ({ jobs, text }) => `${count(jobs)} failed with${jobs > 1 ? " errors like" : ""}: ${text}`,
      ),
    others > 0 ? `${count(others)} failed with other errors.` : [],
    paused.map(
      ({ kind, name }) =>
        `The ${kind} "${name}" is paused, so its jobs will not start until it is resumed.`,
    ),
    requeue?.lines ?? [],
  ].flat();
}

interface PreviewColumn {
  readonly header: string;
  readonly value: (row: PreviewRow) => string | number;
}

const formatCounts = (counts: JobTally["names"], total: number): string =>
  formatList(
    counts.map(([text, jobs]) =>
      jobs === total ? text : `${text} (${jobs.toLocaleString("en")})`,
    ),
    3,
  );

const COLUMNS: readonly PreviewColumn[] = [
  { header: "jobs", value: ({ ids }) => ids.length },
  { header: "names", value: ({ names, ids }) => formatCounts(names, ids.length) },
  { header: "tenants", value: ({ tenants, ids }) => formatCounts(tenants, ids.length) },
  { header: "cancel follow-ups", value: ({ followUps }) => followUps ?? "" },
];

/** The columns that follow the label, without those that would be empty. */
export const getPreviewColumns = (rows: readonly PreviewRow[]): readonly PreviewColumn[] =>
  COLUMNS.filter(({ value }) => rows.some((row) => value(row) !== ""));
