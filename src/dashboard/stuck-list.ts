import type { HeldUpKey, JobCounts, PausedQueue } from "../admin/index.js";
import { stuckWork, type Work } from "../admin/stuck-work.js";
import { distanceText, lengthText } from "../admin/time-texts.js";
import { waitsForNoTime } from "../admin/wait-texts.js";
import { button } from "./button.js";
import { html, type Markup, type Part } from "./html.js";
import type { PageRequest } from "./page-request.js";
import type { JobsLink } from "./paths.js";
import { quantity } from "./queue-table.js";

/** What the list is made of. */
export interface StuckFacts extends Work {
  readonly pausedQueues: readonly PausedQueue[];
  readonly heldUpKeys: readonly HeldUpKey[];
}

/** Something that does not run, why, and what can be done. */
interface Stuck {
  /** Whether nothing goes on by itself. */
  readonly isBad: boolean;
  readonly why: Markup;
  /** What the button does. Without a button, what to do elsewhere. */
  readonly remedy: Part;
  /** The fields and the button of a form. */
  readonly form?: Markup | undefined;
}

const MOST_SHOWN = 12;

/** Lists what is stuck, and what a click would do about it. */
export function stuckList(request: PageRequest, facts: StuckFacts): Markup {
  const stuck = stuckWork(facts);
  const all = [
    ...nobodyServes(request, stuck.unserved, facts),
    ...pausedQueues(request, stuck.paused, facts),
    ...facts.heldUpKeys.map((key) => (key.head.status === "failed" ? held : heldUp)(request, key)),
    ...stuck.lost.map((count) => lost(request, count)),
    ...stuck.unreadable.map((count) => unreadable(request, count)),
    ...lateQueues(request, stuck.late, facts),
    ...stuck.overdue.map(
      ({ name, nextDueAt }): Stuck => ({
        isBad: true,
        why: html`Schedule ${strong(name)} was due ${nextDueAt && distanceText(nextDueAt, request.now)}, and nothing was enqueued.`,
        remedy: html`Start a scheduler, or delete the row if it is no longer in the code: <a href="${request.paths.to({ page: "schedules" })}">schedules</a>.`,
      }),
    ),
  ];
  const left = all.length - MOST_SHOWN;
  return html`<h2 id="stuck">Stuck</h2>
${all.length === 0 ? html`<p class="fine">Nothing is stuck.</p>` : html`<ul class="stuck" aria-labelledby="stuck">${all.slice(0, MOST_SHOWN).map((each) => item(request, each))}</ul>`}
${left > 0 && html`<p class="none">And ${left} more: <code>npx drizzle-queue doctor</code> lists them.</p>`}`;
}

const item = ({ mayAct }: PageRequest, { isBad, why, remedy, form }: Stuck): Markup =>
  html`<li${isBad && html` class="bad"`}><div><p>${why}</p>${(form === undefined || mayAct) && html`<small>${remedy}</small>`}</div>${mayAct && form && html`<form method="post">${form}</form>`}</li>`;

const strong = (name: string): Markup => html`<b>${name}</b>`;

const sum = (counts: readonly JobCounts[], what: "due" | "lost" | "running"): number =>
  counts.reduce((total, count) => total + count[what], 0);

/** "37 jobs wait, the oldest for 7 min". */
function waiting(counts: readonly JobCounts[], { now }: PageRequest): string {
  const jobs = sum(counts, "due") + sum(counts, "lost");
  const oldest = counts.flatMap(({ oldestDueAt }) => (oldestDueAt ? [Number(oldestDueAt)] : []));
  const since =
    oldest.length === 0 ? "" : `, the oldest for ${lengthText(Number(now) - Math.min(...oldest))}`;
  return `${jobsText(
    jobs,
    counts.some(({ isAtLeast }) => isAtLeast),
  )} ${jobs === 1 ? "waits" : "wait"}${since}`;
}

const jobsText = (count: number, isMore = false): string =>
  `${quantity(count, isMore)} ${count === 1 ? "job" : "jobs"}`;

const nameOf = ({ queue, name }: JobCounts): Markup => html`${strong(name)} in ${strong(queue)}`;

function nobodyServes(
  request: PageRequest,
  unserved: readonly JobCounts[],
  { workers }: StuckFacts,
): readonly Stuck[] {
  // Those of paused queues are told by the pause; jobs that are due later are in no hurry.
  const late = unserved.filter(({ due, lost: held, isPaused }) => due + held > 0 && !isPaused);
  if (late.length > 0 && !workers.some(({ isAlive }) => isAlive))
    return [
      {
        isBad: true,
        why: html`No worker runs. ${waiting(late, request)}.`,
        remedy: "Start one. Drains, and workers behind a pooler, cannot be seen.",
      },
    ];
  return late.map((count) => ({
    isBad: true,
    why: html`No worker serves ${nameOf(count)}. ${waiting([count], request)}.`,
    remedy: "Start a worker that has a handler for it.",
  }));
}

function pausedQueues(
  request: PageRequest,
  paused: readonly JobCounts[],
  { pausedQueues: since }: StuckFacts,
): readonly Stuck[] {
  return since.flatMap(({ queue, pausedAt }): readonly Stuck[] => {
    const counts = paused.filter((count) => count.queue === queue);
    if (counts.length === 0) return [];
    return [
      {
        isBad: false,
        why: html`Queue ${strong(queue)} was paused ${distanceText(pausedAt, request.now)}. ${waiting(counts, request)}.`,
        remedy: "Resume starts them at once.",
        form: html`<input type="hidden" name="name" value="${queue}">${button("resume-queue", "Resume", `Resume ${queue}`)}`,
      },
    ];
  });
}

function held(
  { paths }: PageRequest,
  { queue, orderingKey, waiting: behind, head }: HeldUpKey,
): Stuck {
  const { id, name, lastError } = head;
  return {
    isBad: true,
    why: html`<a href="${paths.to({ page: "job", id })}">${name} <small>#${id}</small></a> has failed${lastError !== null && ` (${lastError})`} and holds key ${strong(orderingKey)} in ${strong(queue)}. ${jobsText(behind, behind >= 1_000)} ${behind === 1 ? "waits" : "wait"} for it.`,
    remedy: "Requeue runs it again. Skip lets the others go on without it.",
    form: html`<input type="hidden" name="job" value="${id}">${button("requeue", "Requeue", `Requeue job ${id}`)} ${button("skip", "Skip", `Skip job ${id}`)}`,
  };
}

function heldUp(
  { now, paths }: PageRequest,
  { queue, orderingKey, waiting: behind, head }: HeldUpKey,
): Stuck {
  const { id, name, status, attempts, availableAt, startedAt, lastError } = head;
  const isRunning = status === "running";
  const errored = attempts > 0 && lastError !== null ? html`errored (${lastError}) and ` : "";
  const state = isRunning
    ? html`has run for ${startedAt && lengthText(Number(now) - Number(startedAt))}`
    : waitsForNoTime(availableAt, now)
      ? "waits in a step"
      : html`${errored}is due ${distanceText(availableAt, now)}`;
  return {
    isBad: false,
    why: html`${jobsText(behind, behind >= 1_000)} with key ${strong(orderingKey)} in ${strong(queue)} ${behind === 1 ? "waits" : "wait"} for <a href="${paths.to({ page: "job", id })}">${name} <small>#${id}</small></a>, which ${state}.`,
    ...(isRunning || waitsForNoTime(availableAt, now)
      ? { remedy: "They go on when it has ended." }
      : {
          remedy: "Run now tries it at once. The others follow when it has ended.",
          form: html`<input type="hidden" name="job" value="${id}">${button("run-now", "Run now", `Run job ${id} now`)}`,
        }),
  };
}

const listed = ({ paths }: PageRequest, jobs: JobsLink): Markup =>
  html`<a href="${paths.toJobs(jobs)}">Look at them</a>`;

function lost(request: PageRequest, count: JobCounts): Stuck {
  const { queue, name, lost: jobs, oldestLostAt } = count;
  return {
    isBad: true,
    why: html`${jobsText(jobs)} ${nameOf(count)} lost ${jobs === 1 ? "its" : "their"} worker ${oldestLostAt && distanceText(oldestLostAt, request.now)}.`,
    remedy: html`No other worker has a free slot, or they kill their workers. ${listed(request, { status: "running", queue, name })}.`,
  };
}

function unreadable(request: PageRequest, count: JobCounts): Stuck {
  const { queue, name, unreadable: jobs } = count;
  return {
    isBad: true,
    why: html`No worker can read the payload of ${jobsText(jobs)} ${nameOf(count)}.`,
    remedy: html`A worker of another version may. After a day they fail. ${listed(request, { status: "queued", queue, name })}.`,
  };
}

/** One line for each queue: a backlog makes all its names late. */
function lateQueues(
  request: PageRequest,
  late: readonly JobCounts[],
  facts: StuckFacts,
): readonly Stuck[] {
  return [...new Set(late.map(({ queue }) => queue))].map((queue) => {
    const counts = late.filter((count) => count.queue === queue);
    const only = counts.length === 1 ? counts[0] : undefined;
    const running = sum(
      only ? counts : facts.counts.filter((count) => count.queue === queue),
      "running",
    );
    return {
      isBad: false,
      why: html`${only ? nameOf(only) : html`Queue ${strong(queue)}`} is behind. ${waiting(counts, request)}, and ${quantity(running)} ${running === 1 ? "runs" : "run"}.`,
      remedy: html`Add workers, or raise their concurrency or the limit of the queue. ${listed(request, { status: "running", queue, name: only?.name })}.`,
    };
  });
}
