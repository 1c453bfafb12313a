/** Formats the chunks that a handler streamed to `output`, for the CLI and the dashboard. */
import { isObject } from "../../base/options.js";

/** The AI SDK's chunk types that carry a token, each with the prefix of its line. */
const TOKEN_PREFIXES: ReadonlyMap<unknown, string> = new Map([
  ["text-delta", ""],
  ["reasoning-delta", "Reasoning: "],
  ["tool-input-delta", "Tool input: "],
]);

/** The AI SDK's chunk types that only delimit other chunks. */
const DELIMITER_TYPES = /^((text|reasoning)-(start|end)|(start|finish)-step)$/;

interface Token {
  readonly prefix: string;
  /** The message part or tool call that the token belongs to. */
  readonly id?: unknown;
  readonly text: string;
}

/** Returns the token in an AI SDK chunk, or undefined for any other value. */
export function parseModelToken(chunk: unknown): Token | undefined {
  if (!isObject(chunk)) return undefined;
  const prefix = TOKEN_PREFIXES.get(chunk["type"]);
  const text = chunk["delta"] ?? chunk["text"] ?? chunk["inputTextDelta"];
  if (prefix === undefined || typeof text !== "string") return undefined;
  return { prefix, id: chunk["id"] ?? chunk["toolCallId"], text };
}

/** An app's own chunk may have the same type, so one with further data is not a delimiter. */
const isDelimiter = (chunk: unknown): boolean =>
  isObject(chunk) &&
  typeof chunk["type"] === "string" &&
  DELIMITER_TYPES.test(chunk["type"]) &&
  Object.keys(chunk).every((key) => ["type", "id", "providerMetadata"].includes(key));

/** Joins adjacent strings and tokens into text. Other chunks are printed as one JSON line each. */
export function formatJobOutput(chunks: readonly unknown[]): string {
  const lines: string[] = [];
  let previous: Token | undefined;
  for (const chunk of chunks) {
    const token = typeof chunk === "string" ? { prefix: "", text: chunk } : parseModelToken(chunk);
    if (token !== undefined) {
      const continuesLine = token.prefix === previous?.prefix && token.id === previous.id;
      lines.push(`${continuesLine ? lines.pop() : token.prefix}${token.text}`);
    } else if (!isDelimiter(chunk)) lines.push(JSON.stringify(chunk));
    previous = token;
  }
  return lines.join("\n");
}
