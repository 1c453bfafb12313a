/** The rule of ADR 0044, as tables of job families. */
import { describe, expect, test } from "vitest";
import { decide, type Job, type Step } from "./rule-fixture.js";

const PENDING: Step = { isPending: true, endedAtUs: null };
const FAILED: Step = { hasFailed: true, isLastFailure: true };
const CAUGHT: Step = { ...FAILED, isMovedPast: true };
const REWOUND: Step = { isRewound: true };
const LOST: Step = { hasLostRace: true, isMovedPast: true };
const UNREAD: Step = { isUnread: true };
const threw = (step: Step): Step => ({ kind: "error", ...step });
const message = (step: Step): Step => ({ kind: "message", ...step });
const waitFor = (child: string, step = FAILED): Step => ({
  kind: "jobs",
  childNames: [child],
  ...step,
});

const QUEUED: Job = { status: "queued" };
const RUNNING: Job = { status: "running", isLeased: true };
const DONE: Job = { status: "done" };
const CANCELLED: Job = { status: "cancelled" };
const REPLACED: Job = { ...CANCELLED, isReplaced: true };
const KEYED: Job = { hasIdempotencyKey: true };
const ORDERED: Job = { hasOrderingKey: true };
const ORPHAN: Job = { parents: [{ stepId: 99, jobId: null }] };
const ALERTED: Job = { whenFailed: { job: "alert", compensates: false } };
const REFUNDED: Job = { whenFailed: { job: "refund", compensates: true } };
const CLEANED_UP: Job = { ...CANCELLED, hasCancelFollowUp: true };

const FORCE = { force: true };
const FROM_START = { fromStart: true };
const FROM_PACK = { from: "pack" };

describe("a job without relatives", () => {
  test.for<[string, Job, string]>([
    ["queued", QUEUED, "open"],
    ["running", RUNNING, "open"],
    ["done", DONE, "done"],
    ["replaced", REPLACED, "replaced"],
    ["without its idempotency key", { isReplaced: true, hasFreedKey: true }, "outdated"],
  ])("cannot be forced if it is %s", ([, job, plan]) => {
    expect(decide({ job }, FORCE)).toEqual({ plan });
  });

  test.for<[string, Job, string]>([
    ["a refund", REFUNDED, "a follow-up"],
    ["a cleanup", CLEANED_UP, "a follow-up"],
    ["a missed deadline", { missedDeadline: "startWithin" }, "its deadline"],
    ["steps that followed an error", { error: { afterStep: "pay" } }, "pay"],
  ])("needs force after %s", ([, job, cause]) => {
    const plan = `gave_up: job after ${cause}`;
    expect(decide({ job })).toEqual({ plan });
    expect(decide({ job }, FORCE)).toMatchObject({ plan: "resume job", despite: [plan] });
  });

  test("runs again after a refund only if it keeps no step", () => {
    const refunded = (pay: Step) => ({ job: { ...REFUNDED, steps: { pay, pack: REWOUND } } });
    expect(decide(refunded({}), FROM_PACK).plan).toBe("gave_up: job after a follow-up");
    expect(decide(refunded(REWOUND), FROM_PACK).plan).toBe("rewind job, delete pay, delete pack");
    expect(decide(refunded({}), FROM_START)).toMatchObject({ plan: "from_start job", despite: [] });
  });

  test.for<[string, Step, string?]>([
    ["clears a step's final error", threw(FAILED), "delete"],
    ["keeps an error that had a fallback", threw(CAUGHT)],
    ["resets a step's tries", { kind: "retry", ...PENDING }, "delete"],
    ["keeps the tries of a step that lost a race", { kind: "retry", ...LOST }],
    ["repeats a wait that timed out", message(FAILED), "restart"],
    ["repeats a wait that would time out", message({ ...PENDING, isOverdue: true }), "restart"],
    ["continues a wait that has time left", message(PENDING)],
    ["keeps a message that arrived in time", message({ isOverdue: true })],
    ["enqueues pruned children again", { ...waitFor("pruned"), areAllDeleted: true }, "delete"],
    ["discards a wait for an old payload", message({ ...PENDING, isOutdated: true }), "delete"],
    ["keeps the loser of a decided race", message(LOST)],
  ])("%s", ([, pay, action]) => {
    expect(decide({ job: { steps: { pay } } }).plan).toBe(
      action ? `resume job, ${action} pay` : "resume job",
    );
  });

  test.for<[NonNullable<Job["error"]>, Step, string]>([
    [{ name: "FailJob" }, message(CAUGHT), "restart"],
    [{ name: "JobFailedError" }, waitFor("child", CAUGHT), "restart"],
    [{ name: "StepFailedError", step: "pay" }, threw(CAUGHT), "delete"],
    [{ name: "Error", step: "pay" }, threw({ ...CAUGHT, isLastFailure: false }), "delete"],
  ])("is a saga that gave up if a caught failure ends in %j", ([error, pay, action]) => {
    const job = { error, steps: { pay } };
    expect(decide({ job }).plan).toBe("gave_up: job after pay");
    expect(decide({ job }, FORCE).plan).toBe(`resume job, ${action} pay`);
    const uncaught = { error, steps: { pay: { ...pay, isMovedPast: false } } };
    expect(decide({ job: uncaught }).plan).toBe(`resume job, ${action} pay`);
  });

  test("may be a saga, but keeps a step's caught error after a FailJob of its own", () => {
    const job = { error: { name: "FailJob" }, steps: { pay: threw(CAUGHT) } };
    expect(decide({ job }).plan).toBe("gave_up: job after pay");
    expect(decide({ job }, FORCE).plan).toBe("resume job");
  });

  test.for<[string, NonNullable<Job["error"]>, Step]>([
    ["an unrelated error", { name: "TypeError" }, threw(CAUGHT)],
    ["a later failure", { name: "FailJob" }, threw({ ...CAUGHT, isLastFailure: false })],
    ["another step", { name: "FailJob", step: "mail" }, threw(CAUGHT)],
    ["a step with the name of the wait", { name: "FailJob", step: "pay" }, message(CAUGHT)],
  ])("keeps a caught failure if %s ended the job", ([, error, pay]) => {
    expect(decide({ job: { error, steps: { pay } } }).plan).toBe("resume job");
  });

  test("repeats the timers of a race whose winner runs again, but not of an earlier race", () => {
    const steps: Record<string, Step> = {
      earlier: message({ ...LOST, endedAtUs: 4 }),
      winner: threw(FAILED),
      timer: { kind: "sleep", ...LOST },
      reply: message({ ...LOST, endedAtUs: 6 }),
      slow: waitFor("child", LOST),
      received: message({}),
      later: threw({ ...FAILED, endedAtUs: 7 }),
      tries: { kind: "retry", ...PENDING },
    };
    expect(decide({ job: { steps } }).plan).toBe(
      "resume job, delete winner, delete timer, delete reply, delete later, delete tries",
    );
  });

  test.for<[string, Job, string]>([
    ["is unknown", { steps: { pay: {} } }, "no_such_step"],
    ["has only thrown", { error: { step: "pack" } }, "rewind job"],
    ["threw before other steps", { error: { afterStep: "pack" } }, "rewind job"],
    ["follows a success", { steps: { pay: {}, pack: REWOUND } }, "rewind job, delete pack"],
    ["is a fallback", { steps: { pay: threw(CAUGHT), pack: REWOUND } }, "rewind job, delete pack"],
    ["may be a fallback", { error: { step: "pack" }, steps: { pay: threw(FAILED) } }, "rewind job"],
    [
      "ran beside a failure",
      { steps: { pay: threw(FAILED), pack: REWOUND } },
      "rewind job, delete pay, delete pack",
    ],
  ])("from a step that %s", ([, job, plan]) => {
    expect(decide({ job }, FROM_PACK).plan).toBe(plan);
  });
});

describe("a child", () => {
  const parentOf = (parent: Job, step = FAILED): Job => ({
    ...parent,
    steps: { pay: waitFor("job", step) },
  });

  test.for<[string, Job, string]>([
    ["failed because of it", parentOf({}), "resume job, check parent, reopen pay"],
    ["sent an alert", parentOf(ALERTED), "resume job, check parent, reopen pay"],
    ["failed while waiting", parentOf({}, PENDING), "resume job"],
    ["still waits", parentOf(QUEUED, PENDING), "resume job, check parent"],
    ["may be reading its failure", parentOf(RUNNING, PENDING), "busy"],
  ])("is needed by a parent that %s", ([, parent, plan]) => {
    expect(decide({ job: {}, parent }).plan).toBe(plan);
  });

  test.for<[string, Job, string, string?]>([
    ["is done", parentOf(DONE), "done"],
    ["ran a fallback", parentOf({}, CAUGHT), "continued"],
    ["may be running a fallback", parentOf(RUNNING), "continued"],
    ["completed the step without it", parentOf({}, UNREAD), "continued"],
    ["was cancelled", parentOf(CANCELLED, PENDING), "cancelled"],
    ["was replaced", parentOf(REPLACED, CAUGHT), "cancelled"],
    ["was refunded", parentOf(REFUNDED), "compensated", "resume job, check parent, reopen pay"],
  ])("needs force if its parent %s", ([, parent, outcome, plan = "resume job"]) => {
    const risk = `handled: parent ${outcome}`;
    expect(decide({ job: {}, parent }).plan).toBe(risk);
    expect(decide({ job: {}, parent }, FROM_START).plan).toBe(risk);
    expect(decide({ job: {}, parent }, FORCE)).toMatchObject({ plan, despite: [risk] });
  });

  test("needs force if its parent was deleted", () => {
    expect(decide({ job: ORPHAN }).plan).toBe("handled: parent deleted");
    expect(decide({ job: ORPHAN }, FORCE)).toMatchObject({ plan: "resume job", wakes: [] });
  });

  test("depends on its grandparent only if its parent has stopped", () => {
    const family = { job: {}, top: { ...DONE, steps: { order: waitFor("parent") } } };
    expect(decide({ ...family, parent: parentOf({}) }).plan).toBe("handled: top done");
    expect(decide({ ...family, parent: parentOf(QUEUED, PENDING) }).despite).toEqual([]);
  });

  test("runs again if its ancestors wait for each other", () => {
    const parent = { steps: { pay: waitFor("job"), back: waitFor("top") } };
    const top = { steps: { order: waitFor("parent") } };
    expect(decide({ job: {}, parent, top }).plan).toBe("resume job, check parent, reopen pay");
  });

  test.for<[string, Job, string]>([
    ["was cancelled", parentOf(CANCELLED, PENDING), "resume job, check other"],
    ["ran a fallback", parentOf({}, CAUGHT), "handled: parent continued"],
    ["is running", parentOf(RUNNING, PENDING), "busy"],
  ])("that one parent waits for, and whose other parent %s", ([, parent, plan]) => {
    const other = { ...QUEUED, steps: { share: waitFor("job", PENDING) } };
    expect(decide({ job: KEYED, parent, other }).plan).toBe(plan);
  });

  test.for<[string, Step, Step, string]>([
    ["its own step, if both wait", PENDING, PENDING, "own"],
    ["the step that still waits", PENDING, CAUGHT, "pay"],
    ["the step that waits again", FAILED, UNREAD, "pay"],
    ["its own step, if neither waits", CAUGHT, CAUGHT, "own"],
  ])("of two parents wakes %s", ([, pay, own, step]) => {
    const parents = { parent: parentOf({}, pay), other: { steps: { own: waitFor("job", own) } } };
    expect(decide({ job: { ...KEYED, wakes: "own" }, ...parents }, FORCE).wakes).toEqual([step]);
  });

  test("with an ordering key makes its waiting parent look for a deadlock", () => {
    const parent = parentOf(QUEUED, PENDING);
    expect(decide({ job: ORDERED, parent }).plan).toBe("resume job, wake parent");
  });

  test("has its stopped ancestors checked for newer jobs with their key, unless it is forced", () => {
    const family = {
      job: ORDERED,
      parent: parentOf({}),
      top: { ...ORDERED, steps: { order: waitFor("parent") } },
      waiting: { ...ORDERED, ...QUEUED, steps: { basket: waitFor("top", PENDING) } },
    };
    const plan = "resume job, check parent, reopen pay";
    expect(decide(family)).toMatchObject({ plan: `${plan}, check top`, ancestors: ["top"] });
    expect(decide(family, FORCE)).toMatchObject({ plan, ancestors: [] });
  });

  test("reports the follow-ups of its relatives, without the refunds that force accepts", () => {
    const job = { steps: { pack: waitFor("child") } };
    const family = { job, child: REFUNDED, parent: parentOf(ALERTED) };
    expect(decide(family, { evenIfHandled: true }).followUps).toEqual(["refund", "alert"]);
    expect(decide(family, FORCE).followUps).toEqual(["alert"]);
  });
});

describe("a parent", () => {
  const job = { steps: { pack: waitFor("child") } };
  const rewound = { steps: { pack: waitFor("child", { ...FAILED, ...REWOUND }) } };

  test.for<[string, Job, string]>([
    ["failed", {}, "resume job, restart pack, resume child"],
    ["was cancelled", CANCELLED, "resume job, restart pack, resume child"],
    [
      "missed its deadline",
      { missedDeadline: "startWithin" },
      "resume job, restart pack, resume child",
    ],
    ["is queued", QUEUED, "resume job, restart pack"],
    ["was replaced", REPLACED, "resume job, restart pack"],
    ["was refunded", REFUNDED, "gave_up: child after a follow-up"],
  ])("resumes with a child that %s", ([, child, plan]) => {
    expect(decide({ job, child }).plan).toBe(plan);
  });

  test("resumes the children that were cancelled with it", () => {
    const cancelled = { ...CANCELLED, steps: { pack: waitFor("child", PENDING) } };
    expect(decide({ job: cancelled, child: CANCELLED })).toMatchObject({
      plan: "resume job, restart pack, resume child",
      wakes: ["pack"],
    });
  });

  test.for([CAUGHT, UNREAD])("does not rerun a child that it went on without: %j", (step) => {
    const pay = waitFor("child", step);
    expect(decide({ job: { steps: { pay } }, child: KEYED }).plan).toBe("resume job");
    const family = { job: { steps: { pay, ...job.steps } }, child: KEYED };
    expect(decide(family).plan).toBe("handled: job continued");
    expect(decide(family, FORCE).wakes).toEqual(["pack"]);
  });

  test("reruns a child that both a kept and a repeated step wait for", () => {
    const steps = { pay: waitFor("child"), ...rewound.steps, old: waitFor("child", UNREAD) };
    expect(decide({ job: { steps }, child: KEYED }, { ...FROM_PACK, ...FORCE })).toMatchObject({
      plan: "rewind job, restart pay, delete pack, resume child",
      wakes: ["pay"],
    });
  });

  test.for<[string, Job, string]>([
    ["replaces a failed child", {}, "replace child, replace leaf"],
    ["replaces a running child", RUNNING, "replace child, replace leaf"],
    ["replaces what a done child left behind", DONE, "replace leaf"],
    ["replaces a failed child with a key", KEYED, "replace child, replace leaf"],
    ["ignores a deleted parent", { ...KEYED, ...ORPHAN }, "replace child, replace leaf"],
    ["keeps a queued child with a key", { ...KEYED, ...QUEUED }, "keep child"],
    ["keeps a child that the same call started over", { isRestarted: true }, "keep child"],
  ])("that repeats a step %s", ([, child, plan]) => {
    const below = { child: { ...child, steps: { pay: waitFor("leaf", PENDING) } }, leaf: {} };
    expect(decide({ job, ...below }, FROM_START)).toMatchObject({
      plan: `from_start job, ${plan}`,
      wakes: [],
    });
    expect(decide({ job: rewound, ...below }, FROM_PACK)).toMatchObject({
      plan: `rewind job, delete pack, ${plan}`,
      wakes: [],
    });
  });

  test.for<[string, Job, string]>([
    ["reruns a child that another parent needs", {}, "resume child, check other, reopen share"],
    ["replaces a child whose other parent was replaced", REPLACED, "replace child"],
  ])("that repeats a step %s", ([, other, plan]) => {
    const rest = { child: KEYED, other: { ...other, steps: { share: waitFor("child") } } };
    expect(decide({ job, ...rest }, FROM_START).plan).toBe(`from_start job, ${plan}`);
    expect(decide({ job: rewound, ...rest }, FROM_PACK).plan).toBe(
      `rewind job, delete pack, ${plan}`,
    );
  });

  test("reports only the first risk of each kind", () => {
    const family = { job: { ...job, ...ORPHAN, ...REFUNDED }, child: { ...ORPHAN, ...REFUNDED } };
    expect(decide(family, FORCE).despite).toEqual([
      "handled: parent deleted",
      "gave_up: job after a follow-up",
    ]);
  });
});

describe("starting over after a child has completed under an idempotency key", () => {
  const hotel = waitFor("booking", { doneWithKey: [99] });
  const FOLLOWED: Step = { isMovedPast: true, hasLaterSuccess: true };
  const steps = { hotel: { ...hotel, ...FOLLOWED } };
  const error = { name: "FailJob" };
  const plan = "keys_taken: hotel";

  test.for<[string, Job]>([
    ["a refund", REFUNDED],
    ["a cleanup", CLEANED_UP],
    ["steps that followed an error", { error: { afterStep: "pay" } }],
    ["steps that followed a failed wait", { steps: { hotel, pay: message(CAUGHT) } }],
    ["further steps and a FailJob", { error }],
  ])("needs reuseResults after %s", ([, job]) => {
    const family = { job: { steps, ...job } };
    expect(decide(family, { ...FROM_START, ...FORCE })).toEqual({ plan });
    expect(decide(family, { ...FROM_START, reuseResults: true }).despite).toEqual([plan]);
  });

  test.for<[string, Job]>([
    ["an alert", ALERTED],
    ["an ordinary error", { error: { name: "TypeError" } }],
    ["a FailJob inside a step", { error: { ...error, step: "pay" } }],
    ["a failure that no step followed", { steps: { hotel, pay: message(FAILED) } }],
    ["a FailJob right after it", { error, steps: { pay: waitFor("charge", FOLLOWED), hotel } }],
  ])("only warns after %s", ([, job]) => {
    expect(decide({ job: { steps, ...job } }, FROM_START).despite).toEqual([plan]);
  });

  test("counts the rollback of another child only if that child starts over too", () => {
    const job = { steps: { hotel, pack: waitFor("child") } };
    const child = { ...KEYED, steps: { pay: message(CAUGHT) } };
    const other = { steps: { share: waitFor("child") } };
    expect(decide({ job, child }, FROM_START)).toEqual({ plan });
    expect(decide({ job, child, other }, FROM_START).despite).toEqual([plan]);
    expect(decide({ job, child: { ...child, ...QUEUED } }, FROM_START).despite).toEqual([plan]);
  });
});
