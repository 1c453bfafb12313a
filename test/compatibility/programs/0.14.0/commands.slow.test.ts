import { execFileSync } from "node:child_process";
import { join } from "node:path";
import process from "node:process";
import { expect } from "vitest";
import { type CommandResult, runCommand } from "../../../cli/command-line.js";
import { runInProcess } from "../../../cli/in-process.js";
import { codeBlocks, extractInlineCode, stripCodeBlocks } from "../../../docs/pages.js";
import { testEachProgram } from "./intended-breaks.js";
import { MANUAL, releaseFolder } from "./manual.js";

const readReleasedHelp = (...command: readonly string[]): string =>
  execFileSync(process.execPath, [join(releaseFolder, "dist/cli/main.js"), ...command, "--help"], {
    encoding: "utf8",
  });

const COMMANDS: readonly string[] =
  readReleasedHelp().match(/(?<=^ {2})[a-z][a-z-]+(?= {2})/gm) ?? [];

const WORD = String.raw`(?:'[^'\n]*'|"[^"\n]*"|<\w+>|[^\s'"|<>#&])+`;
/** A command and its arguments, up to a comment, a pipe or a redirection. */
const COMMAND_LINE = String.raw`(?:${COMMANDS.join("|")})(?![\w-])(?: +${WORD})*`;

const findInShell = (code: string): readonly string[] =>
  code.replaceAll(/\\\n */g, "").match(new RegExp(`(?<=drizzle-queue )${COMMAND_LINE}`, "g")) ?? [];

/** A sentence may omit the program's name, and the value of the last flag, as in `cancel --tag`. */
function findInSentence(code: string): readonly string[] {
  const [line] = findInShell(code.includes(" --") ? `drizzle-queue ${code}` : code);
  return line === undefined ? [] : [line.replace(/ --[\w-]+$/, "$& …")];
}

/** The manual leaves most flags to `--help`, so this adds a line with all that it shows. */
function findInHelp(command: string): readonly string[] {
  const help = readReleasedHelp(command);
  const flags = help.match(/(?<=^ {2})--[\w-]+(?: <[^>]+>)?/gm) ?? [];
  const line = [command, ...flags.map((flag) => flag.replace(/<.*/, "…"))].join(" ");
  return [line, ...findInShell(help.split("\nExamples:\n")[1] ?? "")];
}

const lines = [
  ...MANUAL.flatMap(codeBlocks).flatMap(({ code }) => findInShell(code)),
  ...MANUAL.map(stripCodeBlocks).flatMap(extractInlineCode).flatMap(findInSentence),
  ...COMMANDS.flatMap(findInHelp),
];

const toArguments = (line: string): readonly string[] =>
  (line.match(new RegExp(WORD, "g")) ?? []).map((word) => word.replace(/^(['"])(.*)\1$/, "$2"));

const run = (args: readonly string[]): Promise<CommandResult> =>
  process.env["FROZEN_RELEASE"] ? runCommand(args, {}) : runInProcess(args);

/** With `--help`, a command rejects unknown flags and missing values, and then runs nothing. */
async function expectToParse(args: readonly string[]): Promise<void> {
  const { code, errors } = await run([...args, "--help"]);
  expect({ code, errors }).toEqual({ code: 0, errors: "" });
}

testEachProgram("parses", new Map(lines.map((line) => [line, toArguments(line)])), expectToParse);
