import process from "node:process";
import { setTimeout as pause } from "node:timers/promises";
import { suppressUnhandled } from "../../../src/features/steps/process-emit-patch.js";

// A child process that leaves several harmless step rejections unhandled, then an ordinary error.
// The optional argument names a process event whose listener exits with code 7.

const printLine = (line: string): void => void process.stdout.write(`${line}\n`);
const [event] = process.argv.slice(2);
if (event !== undefined)
  process.on(event, (error: Error) => {
    printLine(`heard ${error.message}`);
    process.exit(7);
  });

const stepRejection = (): Error => suppressUnhandled(new Error("refused"));
const originalEmit: unknown = Reflect.get(process, "emit");
const handledLate = Promise.reject(stepRejection());
void Promise.reject(new Error("wrapped", { cause: stepRejection() }));
void Promise.reject(new AggregateError([stepRejection()], "several"));
await pause(1);
handledLate.catch(() => undefined);
await pause(1);
// Restore the original `process.emit`, as signal-exit does when its last listener is removed.
Reflect.set(process, "emit", originalEmit);
void Promise.reject(stepRejection());
await pause(1);
printLine("alive");
void Promise.reject(new Error("own"));
