/**
 * The chunks of a job that count, as one run knows them.
 *
 * Invariant: the rows that `takeRows` has given, spliced one after the other, make this list. So a reader knows nothing of steps.
 */
import { readJson } from "../../db/statement.js";
import { endsRound, latestOf } from "./rounds.js";
import type { Earlier, EarlierRow, OutputRow } from "./sql.js";

/** The most that a job may write, or a round of a function that restarts. */
const MOST_BYTES = 8 * 1024 * 1024;
const MOST_CHUNKS = 250_000;
/** A row takes no further chunk once it has so many characters, so that readers can go in small steps. */
const ROW_LENGTH = 64_000;

/** Who has written a chunk: the name of a step, {@link OUTSIDE} or {@link EARLIER_ROUND}. */
type Author = string | null;
const OUTSIDE = null;
/** Whatever was written before a restart is not taken back. No step has this name. */
const EARLIER_ROUND = "";

interface Chunk {
  readonly text: string;
  readonly author: Author;
}

/** The column `notes`. */
interface Notes {
  /** The authors of the row's chunks, each with the number of chunks that it has written in a row. */
  readonly authors?: readonly (readonly [author: Author, count: number])[];
  /** The authors whose chunks are left out at the limit. */
  readonly cut?: readonly Author[];
  /** The last so many chunks from outside of steps are lost with the run, unless the job gets more records than it had then. */
  readonly unrecorded?: { readonly count: number; readonly records: number };
}

export class ChunkList {
  #chunks: Chunk[] = [];
  /** How many of the first chunks are of earlier rounds. They count for no limit. */
  #earlier = 0;
  #bytes = 0;
  #cut = new Set<Author>();
  /** The first index at which the list differs from the rows. */
  #changedFrom: number | undefined;
  /** The steps that are recorded, or may be. */
  readonly #recorded: Set<Author>;
  /** The recorded steps of earlier runs to which the replay has not come yet. */
  readonly #ahead: Set<Author>;
  /** What earlier runs wrote outside of steps, and this one has not written again yet. The next one is last. */
  #expected: Chunk[];
  /** What this run has added outside of steps since its last record of a step. */
  readonly #unrecorded = new Set<Chunk>();
  /** The errored steps whose chunks are still in the list, each with the steps that were writing beside it. */
  readonly #failed = new Map<string, ReadonlySet<Author>>();
  /** The errored steps after which the handler has written. Their chunks stay until the next flush, in case it rethrows. */
  #dropAtFlush = new Set<string>();
  /** The errored step whose chunks were taken back last, and the list before that. */
  #errored:
    | { readonly step: string; readonly chunks: Chunk[]; readonly isCut: boolean }
    | undefined;

  /** Takes back what earlier runs have left of tries that did not count. */
  constructor({ rows, steps }: Earlier) {
    let unrecorded: Notes["unrecorded"];
    for (const row of rows) {
      if (endsRound(row)) this.#endRound();
      if (row.from !== null) ({ unrecorded } = this.#read(row.from, row));
    }
    this.#ahead = new Set(steps);
    this.#recorded = new Set(steps);
    // Without steps the handler begins anew, and replays nothing.
    this.#dropAuthors((author) => (author === OUTSIDE ? !steps : this.#isUnrecordedStep(author)));
    this.#expected = this.#chunks.filter(({ author }) => author === OUTSIDE).reverse();
    if (unrecorded !== undefined && this.#ahead.size <= unrecorded.records) {
      const lost = new Set(this.#expected.splice(0, unrecorded.count));
      this.#drop((chunk) => lost.has(chunk));
    }
    this.#measure();
  }

  get hasChanged(): boolean {
    return this.#changedFrom !== undefined;
  }

  /** Adds a chunk, unless it is replayed. If a replay writes other chunks than the earlier run, the new ones count. */
  add(text: string, author: Author): void {
    this.#dropReplacedBy(author);
    if (author === OUTSIDE && this.#expected.at(-1)?.text === text)
      return void this.#expected.pop();
    this.endReplay();
    const bytes = this.#bytes + Buffer.byteLength(text);
    const count = this.#chunks.length - this.#earlier;
    // After a gap, no smaller chunk is let in.
    if (this.#cut.size > 0 || bytes > MOST_BYTES || count >= MOST_CHUNKS) {
      if (!this.#cut.has(author)) this.#change(this.#chunks.length);
      return void this.#cut.add(author);
    }
    const chunk = { text, author };
    const at = author === OUTSIDE ? this.#replayedUpTo() : this.#chunks.length;
    this.#chunks.splice(at, 0, chunk);
    this.#bytes = bytes;
    this.#change(at);
    if (author === OUTSIDE) this.#unrecorded.add(chunk);
  }

  noteRecord(step: string): void {
    this.#recorded.add(step);
    this.#unrecorded.clear();
  }

  /** Values come in the order of their records. So the value of a new step ends the replay of steps. */
  noteValue(step: string): void {
    if (!this.#ahead.delete(step)) this.#ahead.clear();
  }

  /** The step's chunks stay until something replaces them. If its error fails the job, readers get them only once. */
  noteError(step: string): void {
    this.#recorded.delete(step);
    if (this.#errored?.step === step) this.#errored = undefined;
    const authors = new Set(this.#chunks.map(({ author }) => author));
    if (authors.has(step) || this.#cut.has(step)) this.#failed.set(step, authors);
  }

  noteThrow(): void {
    this.#dropAtFlush.clear();
  }

  /** Removes the chunks of errored steps: by default of all. */
  dropFailed(isDropped?: (step: string, beside: ReadonlySet<Author>) => boolean): void {
    for (const [step, beside] of this.#failed) {
      if (isDropped?.(step, beside) === false) continue;
      this.#failed.delete(step);
      this.#dropAtFlush.delete(step);
      this.#errored = { step, chunks: this.#chunks, isCut: this.#cut.has(step) };
      this.#dropAuthors((author) => author === step);
    }
  }

  /** Puts back the chunks of a step whose error fails the job, if later chunks had replaced them. */
  restoreStep(step: string | undefined): void {
    this.#dropAtFlush.clear();
    if (step === undefined || this.#errored?.step !== step) return;
    const left = new Set(this.#chunks);
    const before = this.#errored.chunks.filter(
      (chunk) => left.delete(chunk) || chunk.author === step,
    );
    this.#chunks = [...before, ...left];
    if (this.#errored.isCut) this.#cut.add(step);
    const from = before.findIndex(({ author }) => author === step);
    if (from !== -1) this.#change(from);
  }

  /** Takes back what earlier runs wrote outside of steps, and this one has not. */
  endReplay(): void {
    if (this.#expected.length === 0) return;
    const left = new Set(this.#expected);
    this.#expected = [];
    this.#drop((chunk) => left.has(chunk));
  }

  /** Takes back what is lost with an attempt: the chunks of steps at work, and those behind the last record. */
  dropAttempt(): void {
    this.#dropAuthors((author) => this.#isUnrecordedStep(author));
    this.#drop((chunk) => this.#unrecorded.has(chunk));
    this.#unrecorded.clear();
    if (this.#chunks.length === this.#earlier) this.#dropAuthors((author) => author === OUTSIDE);
  }

  /** Notes that all chunks count, although the run ends before the job does. */
  keepAll(): void {
    if (this.#unrecorded.size > 0) this.#change(this.#chunks.length);
    this.#unrecorded.clear();
  }

  /** Lets the oldest chunks of earlier rounds go. The next rows have all others. */
  dropOldest(): void {
    const kept = latestOf(this.#chunks.slice(0, this.#earlier), bytesOf);
    this.#chunks.splice(0, this.#earlier - kept.length);
    this.#earlier = kept.length;
    this.#change(0);
  }

  /** Gives the rows that bring readers up to date. Chunks behind one that was taken back are in them again. */
  takeRows(): readonly Partial<OutputRow>[] {
    this.dropFailed((step) => this.#dropAtFlush.has(step));
    let from = this.#changedFrom;
    if (from === undefined) return [];
    this.#changedFrom = undefined;
    const rows: Partial<OutputRow>[] = [];
    do {
      const row = this.#rowFrom(from);
      rows.push(row);
      from += row.count;
    } while (from < this.#chunks.length);
    return rows;
  }

  #dropReplacedBy(author: Author): void {
    if (this.#failed.size === 0) return;
    // At the size limit, the new chunk needs their space now.
    if (this.#cut.size > 0) this.dropFailed();
    else if (author === OUTSIDE) this.#dropAtFlush = new Set(this.#failed.keys());
    else this.dropFailed((_, beside) => !beside.has(author));
  }

  #rowFrom(from: number): Omit<OutputRow, "log"> {
    const texts: string[] = [];
    const authors: [Author, number][] = [];
    for (let length = 0; length < ROW_LENGTH && from + texts.length < this.#chunks.length; ) {
      const { text, author } = this.#chunks[from + texts.length] as Chunk;
      texts.push(text);
      length += text.length + 1;
      const last = authors.at(-1);
      if (last?.[0] === author) last[1] += 1;
      else authors.push([author, 1]);
    }
    const isCut = this.#cut.size > 0;
    const count = this.#unrecorded.size;
    const notes: Notes = {
      ...(authors.some(([author]) => author !== OUTSIDE) && { authors }),
      ...(isCut && { cut: [...this.#cut] }),
      ...(count > 0 && { unrecorded: { count, records: this.#recorded.size } }),
    };
    const chunks = `[${texts.join(",")}]`;
    return { from, count: texts.length, isCut, chunks, notes: JSON.stringify(notes) };
  }

  #endRound(): void {
    const from = this.#chunks.findLastIndex(({ author }) => author === EARLIER_ROUND) + 1;
    for (const { text } of this.#chunks.splice(from))
      this.#chunks.push({ text, author: EARLIER_ROUND });
    this.#cut.clear();
  }

  #read(from: number, row: EarlierRow): Notes {
    const notes = readJson<Notes>(row.notes) ?? {};
    const { authors = [], cut } = notes;
    const ofChunks = authors.flatMap(([author, count]) => Array<Author>(count).fill(author));
    this.#chunks.splice(from);
    for (const [at, chunk] of (readJson<unknown[]>(row.chunks) ?? []).entries())
      this.#chunks.push({ text: JSON.stringify(chunk), author: ofChunks[at] ?? OUTSIDE });
    this.#cut = new Set(cut);
    return notes;
  }

  /** Where a chunk from outside of steps belongs: before those of steps that the function takes later. */
  #replayedUpTo(): number {
    const at =
      this.#ahead.size === 0 ? -1 : this.#chunks.findIndex(({ author }) => this.#ahead.has(author));
    return at === -1 ? this.#chunks.length : at;
  }

  #isUnrecordedStep(author: Author): boolean {
    return author !== OUTSIDE && author !== EARLIER_ROUND && !this.#recorded.has(author);
  }

  #dropAuthors(isDropped: (author: Author) => boolean): void {
    this.#drop(({ author }) => isDropped(author));
    for (const author of this.#cut)
      if (isDropped(author) && this.#cut.delete(author)) this.#change(this.#chunks.length);
  }

  #drop(isDropped: (chunk: Chunk) => boolean): void {
    const first = this.#chunks.findIndex(isDropped);
    if (first === -1) return;
    this.#chunks = this.#chunks.filter((chunk) => !isDropped(chunk));
    this.#measure();
    this.#change(first);
  }

  #measure(): void {
    const ofRound = this.#chunks.filter(({ author }) => author !== EARLIER_ROUND);
    this.#earlier = this.#chunks.length - ofRound.length;
    this.#bytes = ofRound.reduce((sum, chunk) => sum + bytesOf(chunk), 0);
  }

  #change(at: number): void {
    this.#changedFrom = Math.min(at, this.#changedFrom ?? at);
  }
}

const bytesOf = ({ text }: Chunk): number => Buffer.byteLength(text);
