import { causesOf, errorTitle } from "../../errors.js";
import { clean, type ReadError, readError } from "../../instrumentation/read-error.js";
import { IN_STEP } from "../../queries/operate/error-kind.js";

/** The error of an attempt, as it is stored. */
export const storedError: (thrown: unknown) => ReadError = readError;

/** The longest line of an error. */
const MAX_LINE_LENGTH = 500;

/** So much of that line may be the name of a step. */
const MAX_STEP_LENGTH = 100;

/**
 * The error and its causes in one line, for lists.
 *
 * @param step The step that threw it. It comes last, since programs search for the start of the line.
 */
export function errorLine(error: ReadError, step?: string): string {
  // The message of a `FailJob` says why there is no further attempt, so its causes are left out.
  const isVerdict = error.name === "FailJob" && error.message !== "";
  const all = [error, ...(isVerdict ? [] : causesOf(error))];
  // The message of a `JobFailedError` ends with the line of its child's error.
  const ofChildren = all.filter(({ name }) => name === "JobFailedError").flatMap(causesOf);
  const said = all.filter((each) => !ofChildren.includes(each)).map(lineOf);
  // Many errors repeat the message of their cause.
  const news = said.filter(
    (line, at) => !said.slice(0, at).some((earlier) => earlier.includes(line)),
  );
  const line = clean(news.join(", caused by "), MAX_LINE_LENGTH);
  // The queue's own errors name their step.
  if (step === undefined || line.includes(`Step "${step}"`)) return line;
  const where = `${IN_STEP}${clean(firstLine(step), MAX_STEP_LENGTH)}")`;
  return clean(line, MAX_LINE_LENGTH - where.length) + where;
}

function lineOf({ code, name, message }: ReadError): string {
  const title = firstLine(errorTitle({ code, name }));
  return message === "" ? title : `${title}: ${firstLine(message)}`;
}

const firstLine = (text: string): string => text.split("\n", 1)[0] ?? "";
