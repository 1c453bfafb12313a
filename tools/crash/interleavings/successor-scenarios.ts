import { LINES, lineOf } from "../plan/orders.js";
import {
  cancels,
  claims,
  expires,
  type Hold,
  passesOn,
  requeues,
  type Session,
  type Step,
  searches,
} from "./actor.js";
import { orderedSteps } from "./producer.js";
import { actor, at, idle, type Scenario } from "./scenario.js";

const NAME = "ordered-settle";
/** The ordering key of the job at the start, which has number 1. */
const KEY = lineOf(1);

/** Two jobs wait behind the one at the start. */
async function twoWait(holder: Session): Promise<void> {
  for (const no of [1 + LINES, 1 + 2 * LINES])
    for (const step of orderedSteps(holder, no, NAME)) await step();
}

/** Completes two jobs. It changes its own copy of the hold, since an operator still means the job at the start. */
function passesOnTwice(session: Session, held: Hold): Step[] {
  const hold = { ...held };
  return [passesOn(session, hold, KEY), passesOn(session, hold, KEY)];
}

/** Claims what it can, and completes that. */
function takesOver(session: Session): Step[] {
  const hold = idle();
  return [claims(session, hold, [NAME]), passesOn(session, hold, KEY)];
}

/** The statement that completes a job and starts its successor, beside all who may make a head of that ordering key. */
export const SUCCESSOR_PAIRS: readonly Scenario[] = [
  {
    name: "a successor's start, and an enqueue of its key",
    job: NAME,
    who: ["first", "second"],
    actors: (sessions, held) => [
      actor("holder", passesOnTwice(at(sessions)(0), held)),
      actor("producer", [
        ...orderedSteps(at(sessions)(1), 1 + LINES, NAME),
        searches(at(sessions)(1)),
      ]),
    ],
  },
  {
    name: "a successor's start, and whoever takes over the job before it",
    job: NAME,
    who: ["first", "second"],
    stage: twoWait,
    actors: (sessions, held) => [
      actor("holder", passesOnTwice(at(sessions)(0), held)),
      actor("other worker", [expires(at(sessions)(1)), ...takesOver(at(sessions)(1))]),
    ],
  },
  {
    name: "a successor's start, and an operator who cancels the job before it and queues that again",
    job: NAME,
    who: ["first", "second"],
    stage: twoWait,
    actors: (sessions, held) => [
      actor("holder", passesOnTwice(at(sessions)(0), held)),
      actor("operator and other worker", [
        expires(at(sessions)(1)),
        cancels(at(sessions)(1), held),
        searches(at(sessions)(1)),
        requeues(at(sessions)(1), held),
        ...takesOver(at(sessions)(1)),
      ]),
    ],
  },
];
