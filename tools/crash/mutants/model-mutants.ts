import type { Mutant } from "./mutant.js";

/** Mutants that the random scenarios of `test/model` must catch, when a drain runs them. */
export const SCENARIO_MUTANTS: readonly Mutant[] = [
  {
    name: "a requeue discards the job's steps",
    changes: [["const { «fromStart = false», evenIfHandled", "fromStart = true"]],
    expects: ["an effect happens at most once"],
  },
  {
    name: "a drain does not look for jobs to unblock or wake",
    changes: [
      [
        "orderingDueFragment(options.usesKeyHoldOrSequence),",
        "{ ...orderingDueFragment(options.usesKeyHoldOrSequence), task: undefined },",
      ],
      ["jobsToWakeSql(options.hasMessages),", ""],
    ],
    expects: ["no work is left behind"],
  },
  {
    name: "a failure's follow-up ignores its debounce",
    changes: [
      [
        "prepareFollowUp(config, name, failed, job.context), «traceContext»",
        "traceContext, maxDelayMs: null",
      ],
    ],
    expects: ["follow-ups are debounced"],
  },
  {
    name: "waitForJob does not read the journal",
    changes: [["deletedJobLookup(reads), «reads.journal»,", "false"]],
    expects: ["outcomes are reported correctly"],
  },
  {
    name: "handlers start in the async context of the drain's caller",
    changes: [["if («Resource === undefined») return (call) => call();", "true"]],
    expects: ["handlers inherit no async context"],
  },
];

/** The mutant that the pressure test must catch. */
export const PRESSURE_MUTANT: Mutant = {
  name: "a pool that is busy for one lease counts as broken",
  changes: [["const limitMs = «MAX_SILENT_LEASES * leaseMs»;", "leaseMs"]],
  expects: ["nothing repeats without a cause"],
};
