import { type FilledPage, fillPage } from "../../admin/fill-page.js";
import type { ByIdempotencyKey, ByOrderingKey } from "../../admin/job-keys.js";
import { isNever, lengthText } from "../../admin/time-texts.js";
import type { StoredJob, StoredJobDetails } from "../../queries/operate/stored-job.js";
import { JOB_STATES, type JobState } from "../../tables/job-states.js";
import { type Answer, defineCommand } from "../command.js";
import { integerOf } from "../integer-of.js";
import { errorOption, filterOptions, stateOf } from "../job-filter.js";
import { keyOf, keyOptions } from "../key-options.js";
import type { OpenQueue } from "../open-queue.js";
import type { Output } from "../output.js";
import { type Column, table } from "../table.js";
import { UsageError } from "../usage-error.js";

/** How many jobs of each state are shown if no state is asked for. */
const FIRST = 5;
/** How long to search for jobs that fill a page, in milliseconds. */
const FILL_MS = 2_000;

export const jobs = defineCommand({
  takes: "",
  about: `Lists jobs: queued and running ones in the order in which workers take them, the others the
latest first. Without --status the first ${FIRST} of each state. Queued jobs that wait for an earlier
one of their ordering key stand behind the others, as "blocked".

--ordering-key lists the oldest first: without --status those that are queued, running or failed.`,
  options: {
    ...filterOptions(JOB_STATES),
    ...errorOption,
    ...keyOptions,
    limit: { type: "string", value: "n", about: "how many at most: 1 to 1000 (20)" },
    after: { type: "string", value: "place", about: "go on where an earlier page says" },
  },
  examples: [
    "jobs --status failed --name report",
    "jobs --status failed --json | jq '.jobs[].lastError'",
  ],
  async run({ options, open }) {
    const { name, queue, error } = options;
    const status = stateOf(options, JOB_STATES);
    const key = keyOf(options, status);
    if (key !== undefined) return jobsOfKey(await open(), key, options);
    if (status === undefined && options.after !== undefined)
      throw new UsageError("--after needs the --status, --name and --queue of the earlier page.");
    const limit = options.limit === undefined ? undefined : integerOf("--limit", options.limit);
    const after = options.after === undefined ? undefined : readPlace(options.after);
    const { admin, look } = await open();
    const { pages, now } = await look(async (tx, session) => {
      const filter = { name, queue, error, after, fillMs: FILL_MS };
      const found: StatePage[] = [];
      for (const each of status === undefined ? JOB_STATES : [status]) {
        const most = limit ?? (status === undefined ? FIRST : 20);
        const page = await fillPage(admin, tx, { ...filter, status: each, limit: most });
        found.push({
          ...page,
          status: each,
          next: page.next === null ? null : writePlace(page.next),
        });
      }
      return { pages: found, now: session.now };
    });
    const found = pages.flatMap((page) => page.jobs);
    const next = status === undefined ? null : (pages[0]?.next ?? null);
    // With several states, a place to go on is given only for states that were not searched to the
    // end.
    const further = pages.filter(({ searched }) => status === undefined && searched > 0);
    return {
      data: {
        jobs: found,
        next,
        ...(further.length > 0 && {
          further: further.map((page) => ({ status: page.status, next: page.next })),
        }),
      },
      text: (output) =>
        [
          jobsText(output, found, now),
          ...(status === undefined ? further : pages).flatMap(remarkOn),
        ].join("\n\n"),
    };
  },
});

async function jobsOfKey(
  { admin, look }: OpenQueue,
  key: ByIdempotencyKey | ByOrderingKey,
  page: { readonly limit?: string; readonly after?: string },
): Promise<Answer> {
  const limit = integerOf("--limit", page.limit ?? "20");
  const afterId = page.after === undefined ? undefined : integerOf("--after", page.after);
  return look(async (tx, { now }) => {
    const isOne = "idempotencyKey" in key;
    const found = isOne
      ? withoutDetails(await admin.findJob(tx, key))
      : await admin.findJobs(tx, key, { limit, afterId });
    const next = isOne ? null : (found[limit - 1]?.id.toString() ?? null);
    const more =
      next === null ? "" : `\n\nThere may be more. Go on with the same and --after ${next}`;
    return { data: { jobs: found, next }, text: (output) => jobsText(output, found, now) + more };
  });
}

/** A list shows no payloads, which may hold secrets. */
function withoutDetails(job: StoredJobDetails | undefined): readonly StoredJob[] {
  if (job === undefined) return [];
  const { payload: _p, result: _r, errors: _e, limitKey: _l, hasSteps: _h, ...listed } = job;
  return [listed];
}

/** A page, with its next place in a form that a shell accepts. */
interface StatePage extends FilledPage {
  readonly status: JobState;
}

/** Says how many jobs were searched, and how to go on. */
function remarkOn({ status, next, searched }: StatePage): readonly string[] {
  if (next !== null) {
    const reach =
      searched === 0 ? "" : ` ${searched.toLocaleString("en")} ${status} jobs were searched.`;
    return [
      `There may be more.${reach} Go on with the same and --status ${status} --after ${next}`,
    ];
  }
  if (searched === 0) return [];
  return [
    `There may be more: of each queue and priority ${searched.toLocaleString("en")} jobs were searched. --queue searches all of one queue.`,
  ];
}

/** Encodes the place, since a shell would interpret its quotes and braces. */
const writePlace = (next: string): string => Buffer.from(next).toString("base64url");
const readPlace = (place: string): string => Buffer.from(place, "base64url").toString();

const WAITS_FOR: Column<StoredJob> = { head: "waits for", value: ({ waitsFor }) => waitsFor ?? "" };

function jobsText(output: Output, found: readonly StoredJob[], now: Date): string {
  if (found.length === 0) return "No such job here.";
  return table<StoredJob>(
    output,
    [
      { head: "id", value: ({ id }) => String(id) },
      { head: "state", value: (job) => stateText(job, now) },
      { head: "queue", value: ({ queue }) => queue, mayShrink: true },
      { head: "name", value: ({ name }) => name, mayShrink: true },
      { head: "attempts", value: ({ attempts, maxAttempts }) => `${attempts} of ${maxAttempts}` },
      { head: "time", value: (job) => whenText(job, now) },
      ...(found.some(({ waitsFor }) => waitsFor !== null) ? [WAITS_FOR] : []),
      { head: "last error", value: ({ lastError }) => lastError ?? "", mayShrink: true },
    ],
    found,
  );
}

/** A job whose worker was lost is still `running` in its row. A blocked job is still `queued`. */
function stateText({ status, leaseUntil, isBlocked }: StoredJob, now: Date): string {
  if (leaseUntil !== null && leaseUntil <= now) return "lost";
  return isBlocked ? "blocked" : status;
}

/** The time that matters most in the job's state. */
function whenText({ status, availableAt, startedAt, finishedAt }: StoredJob, now: Date): string {
  const at = finishedAt ?? (status === "running" ? startedAt : null) ?? availableAt;
  const ms = Number(now) - Number(at);
  if (isNever(at)) return "no time-out";
  if (ms < 0) return `due in ${lengthText(-ms)}`;
  if (status === "queued") return `due for ${lengthText(ms)}`;
  return status === "running" ? `for ${lengthText(ms)}` : `${lengthText(ms)} ago`;
}
