import { MAX_DEPTH } from "../../define/json-value.js";
import { QueueError } from "../../errors.js";

const isSpace = (char: string): boolean =>
  char === " " || char === "\n" || char === "\r" || char === "\t";

/**
 * Refuses typed JSON that must exceed a limit, before parsing takes up to 100 times its size in
 * heap. It counts the fewest bytes in which the value could be stored: one for an escape, none for
 * whitespace, and of a number only the significant digits.
 */
export class JsonMeter {
  readonly #label: string;
  readonly #maxBytes: number;
  readonly #option: string;
  #size = 0;
  #depth = 0;
  #state: "between" | "string" | "escape" | "digits" | "exponent" = "between";
  /** The zeros since a number's last other digit. Undefined before the first such digit. */
  #zeros: number | undefined;

  /** @param option Names the limit in the error. */
  constructor(label: string, maxBytes: number, option = "maxPayloadBytes") {
    this.#label = label;
    this.#maxBytes = maxBytes;
    this.#option = option;
  }

  /**
   * Takes the next part of the text.
   *
   * @param isCompacting Whether to return it with each run of whitespace cut to one character.
   * @throws {QueueError} `INVALID_PAYLOAD` once the value is too large or too deep.
   */
  add(part: string, isCompacting = false): string {
    const kept: string[] = [];
    let from = 0;
    for (let at = 0; at < part.length; at += 1) {
      const char = part.charAt(at);
      this.#read(char);
      if (!isCompacting || this.#state !== "between") continue;
      if (!isSpace(char) || !isSpace(part.charAt(at - 1))) continue;
      if (from < at) kept.push(part.slice(from, at));
      from = at + 1;
    }
    // A lone slice would keep all of `part` in memory, whereas joining several copies them.
    return from === 0 ? part : [...kept, part.slice(from) || " "].join("");
  }

  #read(char: string): void {
    if (this.#state === "string" || this.#state === "escape") this.#readString(char);
    else if (this.#state === "between" || !this.#readNumber(char)) this.#readBetween(char);
    if (this.#size > this.#maxBytes)
      this.#refuse(`is too large: it exceeds ${this.#option}, which is ${this.#maxBytes} bytes`);
  }

  #readString(char: string): void {
    if (this.#state === "escape") {
      // This offsets the four digits that follow.
      if (char === "u") this.#size -= 4;
      this.#state = "string";
      return;
    }
    this.#size += 1;
    if (char === "\\") this.#state = "escape";
    else if (char === '"') this.#state = "between";
  }

  /** Returns false if the number has ended. */
  #readNumber(char: string): boolean {
    if (char === "e" || char === "E") this.#state = "exponent";
    else if (char < "0" || char > "9") return ".+-".includes(char);
    else if (this.#state === "digits") this.#readDigit(char);
    return true;
  }

  /** The first significant digit was counted when the number began. */
  #readDigit(char: string): void {
    if (char !== "0") {
      this.#size += (this.#zeros ?? -1) + 1;
      this.#zeros = 0;
    } else if (this.#zeros !== undefined) this.#zeros += 1;
  }

  #readBetween(char: string): void {
    this.#state = char === '"' ? "string" : "between";
    // The sign of -0 is not stored.
    if (isSpace(char) || char === "-") return;
    this.#size += 1;
    if (char < "0" || char > "9") return this.#readBracket(char);
    this.#state = "digits";
    this.#zeros = char === "0" ? undefined : 0;
  }

  #readBracket(char: string): void {
    if (char === "[" || char === "{") this.#depth += 1;
    else if (char === "]" || char === "}") this.#depth -= 1;
    if (this.#depth > MAX_DEPTH) this.#refuse(`is nested deeper than ${MAX_DEPTH} levels`);
  }

  #refuse(reason: string): never {
    const message = `${this.#label} ${reason}. Store the data elsewhere, and pass its id.`;
    throw new QueueError("INVALID_PAYLOAD", message);
  }
}
