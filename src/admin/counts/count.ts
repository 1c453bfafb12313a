/** A number of jobs that may have been counted only in part. */
export interface Count {
  readonly jobs: number;
  /** True if some rows were not read, so that `jobs` is only a lower bound. */
  readonly isAtLeast: boolean;
  /** The likely number. Set only with `isAtLeast`, and if a sample supports it. */
  readonly estimate?: number | undefined;
}

export const exactly = (jobs: number): Count => ({ jobs, isAtLeast: false });

/** The sum has an estimate only if every lower bound in it has one. */
export function addCounts(counts: readonly Count[]): Count {
  const jobs = counts.reduce((sum, each) => sum + each.jobs, 0);
  const partial = counts.filter(({ isAtLeast }) => isAtLeast);
  if (partial.length === 0) return exactly(jobs);
  if (partial.some(({ estimate }) => estimate === undefined)) return { jobs, isAtLeast: true };
  const estimate = counts.reduce((sum, each) => sum + (each.estimate ?? each.jobs), 0);
  return { jobs, isAtLeast: true, estimate };
}

const exactFormat = new Intl.NumberFormat("en");
const estimateFormat = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });

/** Returns "28,113", "about 1,200,000" or "300,000+". A large lower bound is rounded down. */
export function describeCount({ jobs, isAtLeast, estimate }: Count): string {
  if (estimate !== undefined) return `about ${estimateFormat.format(estimate)}`;
  if (!isAtLeast || jobs === 0) return exactFormat.format(jobs);
  return `${exactFormat.format(jobs > 30_000 ? jobs - (jobs % 1_000) : jobs)}+`;
}
