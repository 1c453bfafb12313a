import type { Executor } from "../../drizzle/executor.js";
import { messageKeyOf } from "../../enqueue/enqueue-options.js";
import { isQueueError, QueueError } from "../../errors.js";
import type { Duration } from "../../options/duration.js";
import type { ChildEnd } from "../../queries/steps/child-ends.js";
import type { NewStep, WrittenStep } from "../../queries/steps/write-step.js";
import { definitionOf } from "../../registry/define-jobs.js";
import { firstNameOf } from "../../registry/earlier-names.js";
import type { JobKey, JobMap } from "../../registry/job-definition.js";
import { hasNoValue, type MessageMap, messageSchema } from "../../registry/messages.js";
import { parsePayload, readStored } from "../../registry/parse-payload.js";
import type { GuardedTransaction } from "../attempt/guarded-transaction.js";
import { refuseInDeferred } from "../hold/deferred.js";
import type { HeldJob } from "../hold/held-job.js";
import type { Holdings } from "../hold/holdings.js";
import { callStep, type StepCall, type Try } from "./call-step.js";
import { childResult, resultOfOne } from "./child-result.js";
import { dueOf, timeoutOf } from "./due-of.js";
import type { EnqueueChildren } from "./enqueue-children.js";
import { keptOf } from "./kept.js";
import { idOf } from "./known-steps.js";
import type { ChildOptions, Step, StepName, StepOptions, StepTry, WaitTime } from "./step.js";
import { stepKey } from "./step-key.js";
import type { Interest } from "./step-promises.js";
import { inside, stepValueText } from "./step-rules.js";
import { StepRun, type StepRunParts } from "./step-run.js";

export interface StepsParts extends StepRunParts {
  readonly jobs: JobMap;
  readonly messages: MessageMap;
  /** How large a value may be as JSON, in bytes. */
  readonly maxValueBytes: number;
  /** How large a payload or a result may be as JSON, in bytes. */
  readonly maxResultBytes: number;
  readonly transact: GuardedTransaction;
  readonly enqueue: EnqueueChildren;
}

/** The steps of one run of a handler. */
export interface RunSteps {
  /** What the handler is given. */
  readonly step: Step<JobMap, MessageMap, unknown>;
  readonly run: StepRun;
}

/** The function of a step. */
type Call<First> = (first: First, given?: StepTry) => unknown;

/** Creates the steps of one run. */
export function createSteps(parts: StepsParts, held: HeldJob, holdings: Holdings): RunSteps {
  const { jobs, messages, maxValueBytes } = parts;
  const run = new StepRun(held, parts, holdings);

  const textOf = (name: string, value: unknown): string | null => {
    const text = stepValueText(name, value, maxValueBytes);
    run.steps.countValue(name, text);
    return text;
  };

  /** Only a step with options gets a second argument: a function of 0.2.0 may have an optional one of its own. */
  const callIn = <First>(name: string, call: Call<First>, first: First, inTry?: Try): unknown =>
    inside(held, name, () => (inTry === undefined ? call(first) : call(first, inTry.given)));

  const step = (
    interest: Interest,
    name: string,
    call: Call<string>,
    options?: StepOptions,
  ): Promise<unknown> => {
    const once: StepCall["once"] = async (write, inTry) => {
      const { id: jobId, createdMs } = held.job;
      const key = stepKey({ jobId, createdMs, startId: run.steps.startId, name });
      const called = (): unknown => callIn(name, call, key, inTry);
      const value = await (inTry?.inTime(called, false) ?? called());
      await run.vital(write(textOf(name, value)));
    };
    return callStep(run, parts, held, { name, options, interest, once });
  };

  const commit = (
    interest: Interest,
    name: string,
    effect: Call<unknown>,
    options?: StepOptions,
  ): Promise<unknown> => {
    const once: StepCall["once"] = async (write, inTry) => {
      const end = await parts.transact(held, {
        limitMs: inTry?.timeoutMs,
        effect(tx) {
          const called = (): unknown => callIn(name, effect, tx, inTry);
          return inTry?.inTime(called, true) ?? called();
        },
        async guard(executor, value) {
          await write(textOf(name, keptOf(value)), executor);
        },
      });
      if (end.fate === "unknown") run.breakOff(end.error);
      if (end.fate !== "committed") throw end.error;
    };
    return callStep(run, parts, held, { name, options, interest, once });
  };

  const open = async (wait: NewStep, mayBeOver: boolean): Promise<void> =>
    run.open(wait, await run.vital(run.steps.write(wait)), mayBeOver);

  const sleep = async (interest: Interest, name: string, time: Duration | Date): Promise<void> => {
    const kind = "sleep";
    const begin = async (): Promise<void> => {
      const due = dueOf(time);
      await open({ kind, name, position: null, ...due }, "dueAt" in due || due.dueInMs === 0);
    };
    await run.wait({ kind, name }, interest, begin);
  };

  const waitFor = async (
    interest: Interest,
    message: string,
    givenKey: JobKey,
    options?: WaitTime & StepName,
  ): Promise<unknown> => {
    const kind = "message";
    const schema = messageSchema(messages, message);
    const key = messageKeyOf(`step.waitFor("${message}"): key`, givenKey);
    const { name, shown } = namesOfWait(message, key, options);
    const begin = async (): Promise<void> =>
      open({ kind, name, position: null, message, key, ...timeoutOf(message, options) }, true);
    const { value } = await run.wait({ kind, name, shown }, interest, begin);
    if (value === undefined) {
      run.errors.noteFailure();
      return undefined;
    }
    const read = readStored(schema, value);
    if (read.ok) return hasNoValue(schema) && mayHaveTime(options) ? true : read.output;
    throw new QueueError(
      "INVALID_PAYLOAD",
      `The value of message "${message}" does not fit the schema of this worker. Lift it with changedShape(), or give the new shape a new name.`,
      { issues: read.issues },
    );
  };

  const children = async (
    interest: Interest,
    name: string,
    payloads: readonly unknown[],
    { as = firstNameOf(jobs[name], name), ...options }: ChildOptions = {},
  ): Promise<readonly ChildEnd[]> => {
    const wait: NewStep = { kind: "jobs", name: as, position: null };
    const write = (executor: Executor): Promise<WrittenStep> => run.steps.write(wait, executor);
    const enqueue = async (): Promise<void> => {
      const enqueued = await parts.enqueue(held, { name, payloads, options }, write).catch(refused);
      await run.open(wait, enqueued.step, enqueued.hadSome || payloads.length === 0);
      if (run.steps.ended(idOf("jobs", as)) === undefined)
        await enqueued.checkAgain?.().catch(refused);
    };
    const ends = (await run.wait(wait, interest, enqueue)).value as readonly ChildEnd[];
    if (ends.some(({ status }) => status !== "done")) run.errors.noteFailure();
    return ends;
  };

  /** A handler may catch that its children are refused. After any other error they may be running, or a later run would enqueue them. */
  const refused = (error: unknown): never => {
    const isRefusal = isQueueError(error) && error.code !== "SEQUENCE_BEHIND";
    if (!isRefusal) run.breakOff(error);
    throw error;
  };

  const job = async (
    interest: Interest,
    name: string,
    payload: unknown,
    options?: ChildOptions,
  ): Promise<unknown> => {
    const definition = definitionOf(jobs, name);
    return resultOfOne(name, definition, await children(interest, name, [payload], options));
  };

  const all = async (
    interest: Interest,
    name: string,
    payloads: readonly unknown[],
    options?: ChildOptions,
  ): Promise<unknown> => {
    const definition = definitionOf(jobs, name);
    const ends = await children(interest, name, payloads, options);
    return ends.map((end) => childResult(name, definition, end));
  };

  const restart = async (interest: Interest, payload: unknown): Promise<void> => {
    const { definition } = held;
    const name = definition.presentName ?? held.job.name;
    await run.restart(
      parsePayload(name, definition, payload, parts.maxResultBytes).stored,
      interest,
    );
  };

  const track =
    (take: (interest: Interest, ...given: never[]) => Promise<unknown>) =>
    (...given: never[]): Promise<unknown> => {
      refuseInDeferred(held, "A step was taken");
      return run.promises.track((interest) => take(interest, ...given));
    };
  const functions = { commit, sleep, waitFor, job, jobs: all, race: run.race.bind(run), restart };
  const tracked = Object.entries(functions).map(([name, take]) => [name, track(take)]);
  return { step: Object.assign(track(step), Object.fromEntries(tracked)), run };
}

/** A wait for a message is named after the message and its key. Events do not show the key. */
const namesOfWait = (
  message: string,
  key: string,
  options: StepName | undefined,
): Record<"name" | "shown", string> => ({
  name: options?.as ?? `${message} ${key}`,
  shown: options?.as ?? `${message} <key>`,
});

/** Whether the options of a wait have the type of a time. That includes `isUrgent ? { hours: 1 } : {}`. */
const mayHaveTime = (options: object | undefined): boolean =>
  options !== undefined && Object.keys(options).join() !== "as";
