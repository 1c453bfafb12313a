import type { JobState } from "../../tables/job-states.js";
import type { Progress } from "../../tables/progress.js";

/**
 * A part of a report, by what it stands for. The dashboard sets a name in bold, and makes a link of a job. So a report
 * needs no HTML, and the dashboard needs no knowledge of what is reported.
 */
export type Word =
  | string
  | { readonly kind: "name" | "code"; readonly text: string }
  | { readonly kind: "time"; readonly at: Date }
  | { readonly kind: "progress"; readonly progress: Progress }
  | { readonly kind: "job"; readonly id: number; readonly name: string; readonly status?: JobState }
  | { readonly kind: "jobs"; readonly text: string; readonly filter: JobsFilter }
  | { readonly kind: "schedules"; readonly text: string };

/** The list of jobs that a word leads to. */
export interface JobsFilter {
  readonly status: JobState;
  readonly queue: string;
  readonly name: string | undefined;
}

/** Makes the words of a sentence from a template. */
export const words = (
  texts: TemplateStringsArray,
  ...parts: readonly (Word | readonly Word[])[]
): readonly Word[] => texts.flatMap((text, nth) => [text, parts[nth] ?? []].flat());
