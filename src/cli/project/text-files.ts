/** Decodes the text files that the CLI reads. */
import { isUtf8 } from "node:buffer";
import { readFileSync } from "node:fs";
import { TextDecoder } from "node:util";

/** `legacy` is a code page such as Windows-1252. The bytes do not tell which. */
type Encoding = "utf-8" | "utf-16le" | "utf-16be" | "legacy";

/** Windows PowerShell writes UTF-16, which has a byte order mark or a zero in the first two bytes. */
export function detectEncoding(bytes: Uint8Array): Encoding {
  const [first, second] = bytes;
  if (first === 0xff || second === 0) return "utf-16le";
  if (first === 0xfe || first === 0) return "utf-16be";
  return isUtf8(bytes) ? "utf-8" : "legacy";
}

/** Drops a byte order mark. Bytes that are not Unicode become U+FFFD, as they do in Node and dotenv. */
export const createDecoder = (start: Uint8Array): TextDecoder =>
  new TextDecoder(detectEncoding(start).replace("legacy", "utf-8"));

export const decodeText = (bytes: Uint8Array): string => createDecoder(bytes).decode(bytes);

/** Reads a file in which to look something up. */
export const readTextFile = (path: string): string => decodeText(readFileSync(path));

/**
 * Decodes a file whose text will be stored.
 *
 * @throws {Error} If it has a legacy encoding, since a wrong guess would store other letters.
 */
export function decodeExactText(bytes: Uint8Array, path: string): string {
  const text = decodeText(bytes);
  if (detectEncoding(bytes) !== "legacy") return text;
  const line = text.slice(0, text.indexOf("\uFFFD")).split("\n").length;
  throw new Error(
    `line ${line} of ${path} is not in UTF-8, but in an encoding such as Windows-1252 (ANSI). Save the file as UTF-8.`,
  );
}
