import {
  type Action,
  ALL_RUNNERS,
  addWitness,
  done,
  inTurn,
  type Row,
  runUntil,
  someJob,
  WAITING,
} from "./row.js";

const pause: Action = (op) => op.admin.pauseQueue(op.db, "default");
const resume: Action = (op) => op.admin.resumeQueue(op.db, "default");
const pauseName: Action = (op) => op.admin.pauseJobs(op.db, "plain");
const addJob: Action = (op) => op.add("plain");

export const QUEUE_ROWS: readonly Row[] = [
  {
    name: "pause",
    app: { jobs: ["plain", "witness"] },
    change: inTurn(pause, addJob, addWitness(3)),
    effect: `${done("witness")} and ${someJob("name = 'plain' and lease_version = 0")}`,
  },
  {
    name: "resume",
    app: { jobs: ["plain"] },
    before: inTurn(pause, addJob),
    change: resume,
    effect: done("plain"),
  },
  {
    name: "pause a name",
    app: { jobs: ["plain", "witness"] },
    change: inTurn(pauseName, addJob, addWitness(3)),
    effect: `${done("witness")} and ${someJob("name = 'plain' and lease_version = 0")}`,
  },
  {
    name: "resume a name",
    app: { jobs: ["plain"] },
    before: inTurn(pauseName, addJob),
    change: (op) => op.admin.resumeJobs(op.db, "plain"),
    effect: done("plain"),
  },
  {
    name: "a deadline passes in a pause",
    app: { jobs: ["urgent", "alarm"] },
    before: pause,
    change: (op) => op.add("urgent"),
    effect: done("alarm"),
    slowOn: ALL_RUNNERS,
  },
  {
    name: "resume after a message",
    app: { jobs: ["waiter"] },
    before: inTurn(runUntil("waiter", WAITING), pause, (op) => op.send()),
    change: resume,
    effect: done("waiter"),
  },
];
