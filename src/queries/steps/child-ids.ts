/** SQL for the ids of the jobs that a step waits for, in their order, as `bigint[]`. */
export const childIds = (step: string): string => `(${step}.children ->> 'ids')::bigint[]`;

/** SQL for how many they are. */
export const childCount = (step: string): string => `(${step}.children ->> 'count')::int`;
