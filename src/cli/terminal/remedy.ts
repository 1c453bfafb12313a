/** Lays out what is wrong and what to do about it, for `doctor` and `status`. */
import { type Terminal, toPrintable, wrapText } from "./output.js";

/** A command is never wrapped: pasted in two lines, it would run without its last filters. */
export function formatFactAndRemedy(
  output: Terminal,
  { fact, remedy }: Readonly<Record<"fact" | "remedy", string>>,
  indent: string,
): string {
  const [advice = "", ...commands] = toPrintable(remedy).split(/(?<=:) (?=drizzle-queue )/);
  const prose = [toPrintable(fact), advice].map((text) => wrapText(output, text, indent));
  return [...prose, ...commands].join(`\n${indent}`);
}
