import { BaseSequencer, type TestSpecification } from "vitest/node";

/** These files run for a long time, mostly in code that they import. */
const LONG_FILES = /\/test\/(crash|model|package|db\/drivers\/wrappers)\//;

const rank = ({ moduleId }: TestSpecification): number => (LONG_FILES.test(moduleId) ? 0 : 1);

/**
 * Starts the long files of each project first, so that no core idles at the end. In a fresh clone,
 * vitest has no durations and would sort by file size alone.
 */
export class LongFilesFirst extends BaseSequencer {
  override async sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    const sorted = await super.sort(files);
    // A process is reused only by consecutive files of one project.
    return [...new Set(sorted.map(({ project }) => project))].flatMap((project) =>
      sorted.filter((file) => file.project === project).toSorted((a, b) => rank(a) - rank(b)),
    );
  }
}
