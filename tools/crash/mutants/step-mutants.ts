import type * as races from "../interleavings/worker-races.js";
import type { Mutant } from "./mutant.js";

/** A mutant that is caught by the interleavings of one scenario. */
export interface InterleavingMutant extends Mutant {
  readonly scenario: string;
}

/** Mutants of durable steps, caught by the interleaving tests within seconds. */
export const STEP_INTERLEAVING_MUTANTS: readonly InterleavingMutant[] = [
  {
    name: "a step is recorded without checking the lease version",
    changes: [
      [
        'as is_cancelled${columns} from {jobs} where id = $id::bigint «and ${FENCE} and ${hasStatus("running")} and ${hasLiveLease()}»',
        "and status = 'running'",
      ],
    ],
    expects: ["D1", "D2"],
    scenario: "step commit vs. the same step after a reclaim",
  },
  {
    name: "one valid lease passes the fence for a whole batch of step writes",
    changes: [
      [
        "as has_failures from {jobs} where «${IS_STILL_LEASED}» for no key update skip locked",
        "id = item.job_id and exists (select from item, {jobs} where ${IS_STILL_LEASED})",
      ],
    ],
    expects: ["D2"],
    scenario: "batched step write vs. reclaim of one of its jobs",
  },
  {
    name: "suspending a job overwrites a concurrent wake-up",
    changes: [["when ${WAS_WOKEN}", "when false"]],
    expects: ["I12"],
    scenario: "wait vs. message sent in read committed",
  },
  {
    // Patches the harness's actors, not the library, to show that the statement order matters and
    // that the checker detects a wrong order. `STEP_RACE_MUTANTS` covers real workers.
    name: "a parent is woken before its child's completion is committed",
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
    name: "a job checks for its message before its wait is committed",
    changes: [
      [
        "  commits(session),\n  looks(session, hold),",
        "  looks(session, hold),\n  commits(session),",
      ],
    ],
    expects: ["I12"],
    scenario: "wait vs. message sent in read committed",
  },
];

/** A mutant that is caught by a race between real workers. */
export interface RaceMutant extends Mutant {
  readonly race: keyof typeof races;
}

const WAKE_PARENT_CTE = `inside as (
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
      ["waker.childEnded(parentId)", "undefined"],
      [
        "  if (shape.recordsIdempotencyKeys) {",
        `  if (kinds.includes("complete")) ctes.push(\`${WAKE_PARENT_CTE}\`);\n  if (shape.recordsIdempotencyKeys) {`,
      ],
    ],
    expects: ["I12"],
    race: "lastTwoChildren",
  },
  {
    name: "a wait is registered and checks for its message in one statement",
    changes: [
      [
        "step.value::text as value,",
        `coalesce(step.value::text, (
          select 'true' from {messages} where name = step.message and key = step.key limit 1
        )) as value,`,
      ],
      [
        "run.startWait(wait, await run.endOnError(run.steps.write(wait)), mayBeOver);",
        "run.endOnError(run.steps.write(wait)).then((row) => run.startWait(wait, row, row.value !== null));",
      ],
    ],
    expects: ["I12"],
    race: "waitAndMessage",
  },
];

/** Step mutants caught by a single kill right after a fallback step is recorded. */
export const STEP_POINT_MUTANTS: readonly Mutant[] = [
  {
    name: "a restart forgets which messages were consumed",
    changes: [["coalesce((${CONSUMED_MESSAGES_SQL}), '{}')", "'{}'::jsonb"]],
    expects: ["D9"],
  },
];

/** Mutants of the worker's step logic, caught by a run at level T0. */
export const STEP_MUTANTS: readonly Mutant[] = [
  {
    name: "a caught error is not stored",
    changes: [
      // The row stays only until the handler has gone on.
      [
        "...stored.map((each) => this.#toRow(each)),",
        '...stored.filter((each) => each.failure.stage !== "final").map((each) => this.#toRow(each)),',
      ],
      [
        "...discarded.map(({ row }): StepRef",
        '...[...discarded, ...final.filter((each) => each.failure.stage === "final")].map(({ row }): StepRef',
      ],
    ],
    expects: ["D6"],
  },
  {
    name: "an aborted step's partial value is recorded",
    changes: [["usageTrackedSignal?.wasReadByStep(step) === true", "false"]],
    expects: ["D8"],
    faults: ["term", "cancel"],
  },
  {
    name: "step results are delivered out of completion order",
    changes: [["firstUnwritten < first.position", "false"]],
    expects: ["D3"],
  },
  {
    name: "a step's writes are recorded outside of their transaction",
    changes: [["dropDriverResults(value)), «executor»)", "undefined"]],
    expects: ["D1"],
  },
];
