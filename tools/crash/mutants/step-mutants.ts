import type * as races from "../interleavings/worker-races.js";
import type { Mutant } from "./mutant.js";

/** A fault that the orders of one scenario show. */
export interface OrderMutant extends Mutant {
  readonly scenario: string;
}

/** Faults at the steps of durable functions that the orders of statements show: a walk of them takes seconds. */
export const STEP_ORDER_MUTANTS: readonly OrderMutant[] = [
  {
    name: "a step is recorded whatever the version",
    changes: [
      [
        'as is_cancelled${columns} from {jobs} where id = $id::bigint «and ${FENCE} and ${hasStatus("running")} and ${hasLiveLease()}»',
        "and status = 'running'",
      ],
    ],
    expects: ["D1", "D2"],
    scenario: "a step's writes, and the same step of whoever takes over",
  },
  {
    name: "one job's fence counts for all that share its statement",
    changes: [
      [
        "as has_failures from {jobs} where «${isHeld}» for no key update skip locked",
        "id = item.job_id and exists (select from item, {jobs} where ${isHeld})",
      ],
    ],
    expects: ["D2"],
    scenario: "a statement that two jobs share, and whoever takes over one of them",
  },
  {
    name: "the end of a run that waits overwrites the mark of a wake-up",
    changes: [["when ${WAS_WOKEN}", "when false"]],
    expects: ["I12"],
    scenario: "a wait, and its message, sent in read committed",
  },
  {
    // This changes the harness's actors, not the library. It shows that the order is needed and that the checker
    // sees a wrong one. That a worker keeps it is shown by `STEP_RACE_MUTANTS`.
    name: "a parent is woken before the end of its child is committed",
    changes: [
      [
        "    commits(session),\n    wakesParentOf(session, parent),",
        "    wakesParentOf(session, parent),\n    commits(session),",
      ],
    ],
    expects: ["I12"],
    scenario: "the last two children of a job that waits for both",
  },
  {
    // This too changes the harness's actors, not the library.
    name: "a job looks for its message before its wait is committed",
    changes: [
      [
        "  commits(session),\n  looks(session, hold),",
        "  looks(session, hold),\n  commits(session),",
      ],
    ],
    expects: ["I12"],
    scenario: "a wait, and its message, sent in read committed",
  },
];

/** A fault that a race of real workers shows. */
export interface RaceMutant extends Mutant {
  readonly race: keyof typeof races;
}

const WAKE_INSIDE = `inside as (
  update {jobs} set available_at = clock_timestamp() where id in (
    select job_id from {steps} as step where ended_at is null and children is not null and not exists (
      select from {jobs} where parent_id = step.id and finished_at is null and id not in (select id from complete_job)
    )
  )
)`;

/** The two simpler designs that lose wake-ups (ADR 0028), built into the library. */
export const STEP_RACE_MUTANTS: readonly RaceMutant[] = [
  {
    name: "a parent is woken inside of the statement that settles its child",
    changes: [
      ["waiting.childEnded(parentId)", "undefined"],
      [
        "  if (shape.recordsIdempotencyKeys) {",
        `  if (ways.includes("complete")) parts.push(\`${WAKE_INSIDE}\`);\n  if (shape.recordsIdempotencyKeys) {`,
      ],
    ],
    expects: ["I12"],
    race: "lastTwoChildren",
  },
  {
    name: "a wait is registered and looks for its message in one statement",
    changes: [
      [
        "step.value::text as value,",
        `coalesce(step.value::text, (
          select 'true' from {messages} where name = step.message and key = step.key limit 1
        )) as value,`,
      ],
      [
        "run.open(wait, await run.vital(run.steps.write(wait)), mayBeOver);",
        "run.vital(run.steps.write(wait)).then((row) => run.open(wait, row, row.value !== null));",
      ],
    ],
    expects: ["I12"],
    race: "waitAndMessage",
  },
];

/** Those that one kill after the record of a fallback shows. */
export const STEP_POINT_MUTANTS: readonly Mutant[] = [
  {
    name: "a caught error is stored only when the function waits",
    changes: [["(this.errors.hasUnstored || this.waits.hasRaced))", "this.steps.hasRaced)"]],
    expects: ["D6"],
  },
  {
    name: "a restart forgets which messages were taken",
    changes: [["coalesce((${taken}), '{}')", "'{}'::jsonb"]],
    expects: ["D9"],
  },
];

/** Those that concern a worker: a T0 run shows them. */
export const STEP_MUTANTS: readonly Mutant[] = [
  {
    name: "a caught error is not stored",
    changes: [
      [
        "return this.#change(() => true, []);",
        "return this.storeFinal().then(() => this.#unstored.clear());",
      ],
    ],
    expects: ["D6"],
  },
  {
    name: "a step that an abort has cut short is recorded",
    changes: [["watchedSignal?.isUsedBy(step) === true", "false"]],
    expects: ["D8"],
    faults: ["term", "cancel"],
  },
  {
    name: "a step is handed over before one that ended earlier",
    changes: [["written < first.position", "false"]],
    expects: ["D3"],
  },
  {
    name: "a step's writes are recorded outside of their transaction",
    changes: [["write(unanswered.text, executor)", "write(unanswered.text)"]],
    expects: ["D1"],
  },
];
