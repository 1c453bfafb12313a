import process from "node:process";
import { PassThrough } from "node:stream";
import { onTestFinished, vi } from "vitest";

/**
 * Makes `runInProcess` see a terminal that gives these space-separated answers.
 *
 * @param meanwhile Runs while each question waits for its answer.
 */
export function answerOnTerminal(answers: string, meanwhile = async () => {}): void {
  const replies = answers.split(" ");
  const input = Object.assign(new PassThrough(), { isTTY: true });
  input.on("newListener", (event) => {
    if (event === "data")
      setImmediate(() => void meanwhile().then(() => input.write(`${replies.shift()}\n`)));
  });
  const stdin = vi.spyOn(process, "stdin", "get").mockReturnValue(input as never);
  onTestFinished(() => stdin.mockRestore());
  for (const stream of [process.stdout, process.stderr]) {
    const original = { isTTY: stream.isTTY, hasColors: Reflect.get(stream, "hasColors") };
    Object.assign(stream, { isTTY: true, hasColors: () => false });
    onTestFinished(() => {
      Object.assign(stream, original);
    });
  }
}
