/** Renders a stored error's stack, with the frames of libraries folded away. */
import type { StoredCause, StoredError } from "../../admin/index.js";
import { flattenCauses } from "../../errors.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";

/** A frame in a dependency, in the runtime, or without a source file. */
const LIBRARY_FRAME =
  /[\\/]node_modules[\\/]|[( ](?:node|bun|ext|npm|wasm):|\((?:<anonymous>|native|index \d+)\)$/;

const isFrame = (line: string): boolean => line.startsWith("at ");

/** The lines of an error's stack, without the message that is shown above it. */
function stackLines({ message, stack }: StoredError | StoredCause): readonly string[] {
  const text = stack ?? "";
  const start = message === "" ? -1 : text.indexOf(message);
  const isInHeader = start >= 0 && !text.slice(0, start).includes("\n");
  const rest = isInHeader ? text.slice(start + message.length) : text;
  const lines = rest.split("\n").map((line) => line.trim());
  // A message that was truncated may continue in the stack.
  return lines.slice(Math.max(0, lines.findIndex(isFrame))).filter((line) => line !== "");
}

const isLibrary = (line: string): boolean => isFrame(line) && LIBRARY_FRAME.test(line);

/** Identifies an error by its messages and the app's line. Other frames vary with timing. */
export const errorIdentity = (error: StoredError): string =>
  JSON.stringify([
    error.step,
    [error, ...flattenCauses<StoredCause>(error)].map((each) => [
      each.name,
      each.message,
      stackLines(each).find((line) => isFrame(line) && !isLibrary(line)),
    ]),
  ]);

/** Drops the library frames from a logged error, and says how many there were. */
export function omitLibraryFrames(text: string): string {
  const lines = text.split("\n");
  const kept = lines.filter((line) => !isLibrary(line.trim()));
  const omitted = lines.length - kept.length;
  return kept.join("\n") + (omitted > 0 ? `\n    and ${countFrames(omitted)}` : "");
}

const countFrames = (count: number): string =>
  `${count} library ${count === 1 ? "frame" : "frames"}`;

const codeBlock = (lines: readonly string[]): Markup =>
  html`<pre tabindex="0">${lines.join("\n")}</pre>`;

/** Shows the app's own frames. The whole stack is one click away. */
export function renderStack(error: StoredError): HtmlValue {
  const sections = [error, ...flattenCauses<StoredCause>(error)].map((each, index) => ({
    heading: index === 0 ? [] : [`caused by ${each.name}`],
    lines: stackLines(each),
  }));
  const select = (keep: (line: string) => boolean): readonly string[] =>
    sections.flatMap(({ heading, lines }) =>
      lines.some(keep) ? [...heading, ...lines.filter(keep)] : [],
    );
  const own = select((line) => !isLibrary(line));
  const folded = sections.flatMap(({ lines }) => lines.filter(isLibrary)).length;
  return html`${own.length > 0 && codeBlock(own)}${folded > 0 && html`<details class="frames"><summary>${countFrames(folded)}</summary>${codeBlock(select(() => true))}</details>`}`;
}
