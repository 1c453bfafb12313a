import process from "node:process";

/** Reads a clock that is monotonic, and the same in every process of the machine. */
export const clockMs = (): number => Number(process.hrtime.bigint() / 1_000n) / 1_000;
