import type { FamilyJob, FamilyWait } from "../../queries/steps/read-families.js";
import { type Handled, type Objection, stepNames } from "./requeue-rule.js";

/** Says in a sentence or two why the requeue of `job` may do harm. */
export function objectionText(job: FamilyJob, objection: Objection): string {
  const holds = job.isHolder ? " It holds its ordering key until it is requeued or skipped." : "";
  if (objection.answer === "keys_taken")
    return `Done under an idempotency key, so not run again: ${doneText(objection.waits)}.`;
  if (objection.answer === "handled") return handledText(job, objection) + holds;
  const who = objection.job === job ? "It" : `Its job ${nameOf(objection.job)}`;
  if (objection.step === undefined)
    return `${who} was cancelled, and has had a follow-up, which may have undone its work.`;
  return `${who} took further steps after "${objection.step}" had failed, and then gave up. These may have undone or replaced earlier work.${holds}`;
}

const nameOf = ({ id, name }: FamilyJob): string => `${id} ("${name}")`;

function handledText(job: FamilyJob, { child, parent, parentDid }: Handled): string {
  const whose = child === job ? "Its parent" : `The parent of job ${nameOf(child)}`;
  if (parent === undefined) return `${whose} has ended and is deleted, or began anew.`;
  const without = child === job ? "without it" : "without that job";
  const who = `${whose}, job ${nameOf(parent)},`;
  if (parentDid === "cancelled") return `${who} was cancelled.`;
  return `${who} ${parentDid === "done" ? "is done" : "went on"} ${without}.`;
}

/** Lists the steps to which a job could go back. */
export function noSuchStepText(job: FamilyJob): string {
  const names = stepNames(job);
  return names.length === 0 ? "It has no steps." : `Its steps are ${stepsText(names)}.`;
}

/** Lists the steps that run again when a job goes back to the step `from`. A step that only threw is among them. */
export function rewindText({ waits, error }: FamilyJob, from: string): string {
  const stays = new Set(waits.flatMap(({ kind, name }) => (kind === "step" ? [name] : [])));
  const threw = error?.step === undefined || stays.has(error.step) ? [] : [error.step];
  const forgotten = waits.filter(({ isRewound }) => isRewound).map(({ name }) => name);
  return `These steps run again, with new keys: ${stepsText([...new Set([from, ...forgotten, ...threw])])}.`;
}

/** So many jobs or steps are named. */
const MOST_NAMED = 10;

function listText(texts: readonly string[]): string {
  const more = texts.length > MOST_NAMED ? ` and ${texts.length - MOST_NAMED} more` : "";
  return texts.slice(0, MOST_NAMED).join(", ") + more;
}

const stepsText = (names: readonly string[]): string => listText(names.map((name) => `"${name}"`));

function doneText(waits: readonly FamilyWait[]): string {
  const jobs = waits.flatMap(
    ({ children }) => children?.doneWithKey.map((id) => `job ${id} ("${children.name}")`) ?? [],
  );
  return listText(jobs);
}
