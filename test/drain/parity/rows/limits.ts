import { HOUR, type JobName, type Version } from "../app.js";
import {
  type Action,
  ALL_RUNNERS,
  addSecond,
  addWitness,
  deploy,
  done,
  hangElsewhere,
  inTurn,
  type Row,
  runUntil,
  secondDone,
  someJob,
  WAITING,
} from "./row.js";

const ONE_A_DAY = { starts: { count: 1, per: { days: 1 } } };
const MANY = { starts: { count: 50, per: { days: 1 } } };
const KEY = { queue: "keyed", limitKey: "k" };

const rated: Version = { jobs: ["rated"], limits: { rated: ONE_A_DAY } };
const keyed: Version = { jobs: ["keyed"], limits: { keyed: { perKey: ONE_A_DAY } } };
const keyedFreely: Version = { jobs: ["keyed"], limits: { keyed: { perKey: { running: 5 } } } };

const runFirst = (name: JobName): Action => runUntil(name, "status = 'done'");
/** The first job uses the day's only start, so the second must wait. */
const exhaust = (name: JobName): Action => inTurn(runFirst(name), addSecond(name));
const throttleQueue = inTurn(
  runUntil("plain", WAITING, { does: "throttle queue" }),
  addSecond("plain"),
);
const throttleKey = inTurn(
  runUntil("keyed", WAITING, { does: "throttle key" }),
  addSecond("keyed"),
);

export const LIMIT_ROWS: readonly Row[] = [
  {
    name: "raise a queue's rate",
    app: rated,
    before: exhaust("rated"),
    change: (op) => op.admin.setLimit(op.db, { queue: "rated" }, MANY),
    effect: secondDone("rated"),
  },
  {
    name: "remove a queue's override with the CLI",
    app: { ...rated, limits: { rated: MANY } },
    first: (op) => op.admin.setLimit(op.db, { queue: "rated" }, ONE_A_DAY),
    before: exhaust("rated"),
    change: (op) => op.cli("reset-limit", "rated"),
    effect: secondDone("rated"),
    slowOn: ALL_RUNNERS,
  },
  {
    name: "raise a key's rate",
    app: keyed,
    before: exhaust("keyed"),
    change: (op) => op.admin.setLimit(op.db, KEY, MANY),
    effect: secondDone("keyed"),
  },
  {
    name: "raise perKey",
    app: keyed,
    before: exhaust("keyed"),
    change: (op) => op.admin.setLimit(op.db, { queue: "keyed" }, { perKey: MANY }),
    effect: secondDone("keyed"),
  },
  {
    name: "remove a key's override",
    app: keyedFreely,
    first: (op) => op.admin.setLimit(op.db, KEY, ONE_A_DAY),
    before: exhaust("keyed"),
    change: (op) => op.admin.setLimit(op.db, KEY, null),
    effect: secondDone("keyed"),
  },
  {
    name: "raise running beside a running job",
    app: { ...rated, limits: { rated: { running: 1 } } },
    first: hangElsewhere("rated"),
    before: addSecond("rated"),
    change: (op) => op.admin.setLimit(op.db, { queue: "rated" }, { running: 2 }),
    effect: secondDone("rated"),
    slowOn: ALL_RUNNERS,
  },
  {
    name: "throttle a queue",
    app: { jobs: ["plain", "witness"] },
    change: inTurn(
      (op) => op.admin.setThrottle(op.db, { queue: "default" }, { duration: HOUR }),
      (op) => op.add("plain"),
      addWitness(3),
    ),
    effect: `${done("witness")} and ${someJob("name = 'plain' and lease_version = 0")}`,
  },
  {
    name: "throttle a key until a time that passes",
    app: keyedFreely,
    change: inTurn(
      (op) => op.admin.setThrottle(op.db, KEY, { duration: { seconds: 3 } }),
      (op) => op.add("keyed"),
    ),
    effect: done("keyed", "started_at > created_at + interval '1 second'"),
    slowOn: ALL_RUNNERS,
  },
  {
    name: "clear a queue's throttle",
    app: { jobs: ["plain"] },
    before: throttleQueue,
    change: (op) => op.admin.clearThrottle(op.db, { queue: "default" }),
    effect: secondDone("plain"),
  },
  {
    name: "clear a key's throttle",
    app: keyedFreely,
    before: throttleKey,
    change: (op) => op.admin.clearThrottle(op.db, KEY),
    effect: secondDone("keyed"),
  },
  {
    name: "clear a key's throttle while its job is parked",
    app: keyedFreely,
    // The claim that takes the job of another key parks the throttled one.
    before: inTurn(
      throttleKey,
      (op) => op.add("keyed", { key: "z" }),
      (op) => op.until(done("keyed")),
    ),
    change: (op) => op.admin.clearThrottle(op.db, KEY),
    effect: secondDone("keyed"),
  },
  {
    name: "deploy a higher rate beside the old version",
    app: rated,
    next: { limits: { rated: MANY } },
    before: exhaust("rated"),
    change: deploy("old", "new"),
    effect: secondDone("rated"),
    // The nextDueAt of the old version cannot know the new rate.
    except: ["nextDueAt drain"],
  },
  {
    name: "deploy a higher perKey",
    app: keyed,
    next: { limits: { keyed: { perKey: MANY } } },
    before: exhaust("keyed"),
    change: deploy("new"),
    effect: secondDone("keyed"),
  },
  {
    name: "roll back a lower perKey",
    app: keyedFreely,
    next: keyed,
    before: inTurn(deploy("new"), exhaust("keyed")),
    change: deploy("old"),
    effect: secondDone("keyed"),
  },
  {
    name: "run a job now after rolling back the first perKey",
    app: { jobs: ["keyed"] },
    next: keyedFreely,
    before: inTurn(
      deploy("new"),
      runFirst("keyed"),
      (op) => op.add("keyed", { n: 2 }, { delay: HOUR }),
      deploy("old"),
    ),
    change: (op) => op.admin.runNow(op.db, 2),
    effect: secondDone("keyed"),
  },
];
