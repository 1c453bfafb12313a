/**
 * An in-memory copy of the chunks that a job has written to `output`. Chunks written by a failed
 * step or attempt are removed from it.
 *
 * Invariant: each row from `takeUnsavedRows` describes an array splice. Applying the rows in order
 * reproduces this list, so readers need no knowledge of steps.
 */
import { readJson } from "../../db/statements/statement.js";
import { isRestartBoundary, keepNewestThatFit } from "./compaction.js";
import type { OutputHistory, OutputRow, StoredOutputRow } from "./sql.js";

/** Output limits per job. They reset at each `step.restart`. */
export const MAX_OUTPUT_BYTES = 8 * 1024 * 1024;
const MAX_CHUNKS = 250_000;
/**
 * No more chunks are added to an output row once it has this many characters, so that readers can
 * fetch small pages.
 */
const TARGET_CHARS_PER_ROW = 64_000;

/** What wrote a chunk: a step name, {@link OUTSIDE_STEPS} or {@link PRE_RESTART_ORIGIN}. */
type ChunkOrigin = string | null;
const OUTSIDE_STEPS = null;
/**
 * Used in place of a step name for output chunks written before the last `step.restart`. A failure
 * never discards those. No real step has an empty name.
 */
const PRE_RESTART_ORIGIN = "";

interface Chunk {
  readonly text: string;
  readonly author: ChunkOrigin;
}

/** The JSON in an output row's `notes` column. */
interface RowMetadata {
  /** Which step wrote each of the row's chunks, run-length encoded. */
  readonly authors?: readonly (readonly [author: ChunkOrigin, count: number])[];
  /** The steps that lost output chunks to the size limit. Null means code outside any step. */
  readonly cut?: readonly ChunkOrigin[];
  /** Steps that have failed for good. The next run keeps their chunks, in case they fail the job. */
  readonly failed?: readonly string[];
  /**
   * Describes output that a retry may have to discard. `count` is the number of chunks written
   * outside steps since the last step completed. `records` is the number of steps completed so far.
   * The next run keeps those chunks only if another step has completed since.
   */
  readonly unrecorded?: { readonly count: number; readonly records: number };
}

export class ChunkList {
  #chunks: Chunk[] = [];
  /** Number of chunks written before the last `step.restart`. The size limits ignore them. */
  #preRestartChunkCount = 0;
  #totalBytes = 0;
  #truncatedSteps = new Set<ChunkOrigin>();
  /** The first index that has changed since the last `takeUnsavedRows`. */
  #firstChangedIndex: number | undefined;
  /** Steps whose results are stored, or are being stored. */
  readonly #recordedSteps: Set<ChunkOrigin>;
  /** Steps that completed in previous runs of the handler, and that this run has yet to reach. */
  readonly #stepsToReplay: Set<ChunkOrigin>;
  /**
   * A resumed handler runs from the top, so it repeats the output that it wrote outside steps.
   * These are the chunks that it has yet to repeat, with the next one last.
   */
  #chunksToReplay: Chunk[];
  /**
   * Output chunks written outside steps since the last step result was stored. They are discarded
   * if the attempt fails.
   */
  readonly #chunksSinceLastStep = new Set<Chunk>();
  /**
   * Failed steps whose output has not been discarded yet. Each maps to the steps that had written
   * output before it failed. Its output is discarded once a step outside that set writes.
   */
  readonly #failedSteps = new Map<string, ReadonlySet<ChunkOrigin>>();
  /**
   * Failed steps whose chunks the next flush will discard, because the handler caught the error and
   * kept writing. The delay lets the chunks stay if the handler rethrows the error.
   */
  #stepsToDropAtFlush = new Set<string>();
  #passesOnFailedOutput = false;
  /**
   * The chunk list as it was before a failed step's output was discarded. If that step's error goes
   * on to fail the job, `restoreStepOutput` uses this to bring the output back.
   */
  #lastDroppedStep: Readonly<{ step: string; chunks: Chunk[]; isCut: boolean }> | undefined;

  /**
   * Rebuilds the job's output from the rows of earlier runs. Discards output of work that will run
   * again, such as a step whose result was never stored.
   */
  constructor({ rows, steps }: OutputHistory) {
    let notes: RowMetadata = {};
    for (const row of rows) {
      if (isRestartBoundary(row)) this.#markChunksPreRestart();
      if (row.from !== null) notes = this.#loadStoredRow(row.from, row);
    }
    const { unrecorded, failed = [] } = notes;
    this.#stepsToReplay = new Set(steps);
    this.#recordedSteps = new Set(steps);
    for (const step of failed) this.onStepError(step);
    // A handler without steps starts from scratch, so its earlier chunks are discarded.
    this.#dropByOrigin((step) => (step === OUTSIDE_STEPS ? !steps : this.#isIncompleteStep(step)));
    this.#chunksToReplay = this.#chunks.filter(({ author }) => author === OUTSIDE_STEPS).reverse();
    if (unrecorded !== undefined && this.#stepsToReplay.size <= unrecorded.records) {
      const lost = new Set(this.#chunksToReplay.splice(0, unrecorded.count));
      this.#dropChunks((chunk) => lost.has(chunk));
    }
    this.#recomputeSize();
  }

  get hasUnsavedChanges(): boolean {
    return this.#firstChangedIndex !== undefined;
  }

  /**
   * Adds an output chunk. A resumed handler runs from the top, so a chunk that it already wrote in
   * a previous run is skipped. If it writes something different, that replaces the stored chunks.
   *
   * @param text Null for a chunk that was too large to serialize.
   */
  add(text: string | null, author: ChunkOrigin): void {
    this.#replaceFailedStepOutput(author);
    if (author === OUTSIDE_STEPS && this.#chunksToReplay.at(-1)?.text === text)
      return void this.#chunksToReplay.pop();
    this.dropUnreplayedChunks();
    const bytes = this.#totalBytes + Buffer.byteLength(text ?? "");
    if (text === null || !this.#canGrowTo(bytes)) {
      if (!this.#truncatedSteps.has(author)) this.#markChanged(this.#chunks.length);
      return void this.#truncatedSteps.add(author);
    }
    const chunk = { text, author };
    const index = author === OUTSIDE_STEPS ? this.#replayInsertIndex() : this.#chunks.length;
    this.#chunks.splice(index, 0, chunk);
    this.#totalBytes = bytes;
    this.#markChanged(index);
    if (author === OUTSIDE_STEPS) this.#chunksSinceLastStep.add(chunk);
  }

  /** After one chunk exceeds the limit, all further chunks are dropped, so the output has no gaps. */
  #canGrowTo(bytes: number): boolean {
    const count = this.#chunks.length - this.#preRestartChunkCount;
    return this.#truncatedSteps.size === 0 && bytes <= MAX_OUTPUT_BYTES && count < MAX_CHUNKS;
  }

  onStepRecorded(step: string): void {
    this.#recordedSteps.add(step);
    this.#chunksSinceLastStep.clear();
  }

  /**
   * Called when a step returns its result to the handler. A resumed handler first receives the
   * stored results of completed steps. Any other result means that this replay is over.
   */
  onStepResult(step: string): void {
    if (!this.#stepsToReplay.delete(step)) this.#stepsToReplay.clear();
  }

  /**
   * Marks a step as failed, but does not discard its chunks yet. If the error fails the whole job
   * they must be kept, and discarding them now would mean writing them again.
   */
  onStepError(step: string): void {
    this.#recordedSteps.delete(step);
    if (this.#lastDroppedStep?.step === step) this.#lastDroppedStep = undefined;
    const authors = new Set(this.#chunks.map(({ author }) => author));
    if (authors.has(step) || this.#truncatedSteps.has(step)) this.#failedSteps.set(step, authors);
  }

  /** Leaves the chunks of failed steps to the next run, which gets the copies of their errors. */
  passOnFailedOutput(): void {
    // A `catch` that wrote has replaced them, but the error may still fail the job.
    const replaced = this.#lastDroppedStep?.step;
    this.restoreStepOutput(replaced);
    if (replaced !== undefined) this.onStepError(replaced);
    this.#passesOnFailedOutput = this.#failedSteps.size > 0;
    if (this.#passesOnFailedOutput) this.#markChanged(this.#chunks.length);
  }

  onHandlerThrow(): void {
    this.#stepsToDropAtFlush.clear();
  }

  /** Discards the chunks of the failed steps that match the predicate (by default, all). */
  dropFailedOutput(shouldDrop?: (step: string, peers: ReadonlySet<ChunkOrigin>) => boolean): void {
    for (const [step, concurrentAuthors] of this.#failedSteps) {
      if (shouldDrop?.(step, concurrentAuthors) === false) continue;
      this.#failedSteps.delete(step);
      this.#stepsToDropAtFlush.delete(step);
      const isCut = this.#truncatedSteps.has(step);
      this.#lastDroppedStep = { step, chunks: this.#chunks, isCut };
      this.#dropByOrigin((author) => author === step);
    }
  }

  /** Restores the discarded chunks of the step whose error fails the job. */
  restoreStepOutput(step: string | undefined): void {
    this.#stepsToDropAtFlush.clear();
    if (step === undefined || this.#lastDroppedStep?.step !== step) return;
    const remaining = new Set(this.#chunks);
    const { chunks, isCut } = this.#lastDroppedStep;
    const before = chunks.filter((chunk) => remaining.delete(chunk) || chunk.author === step);
    this.#chunks = [...before, ...remaining];
    if (isCut) this.#truncatedSteps.add(step);
    const from = before.findIndex(({ author }) => author === step);
    if (from !== -1) this.#markChanged(from);
  }

  /** Discards chunks that earlier runs wrote outside steps and this run did not repeat. */
  dropUnreplayedChunks(): void {
    if (this.#chunksToReplay.length === 0) return;
    const remaining = new Set(this.#chunksToReplay);
    this.#chunksToReplay = [];
    this.#dropChunks((chunk) => remaining.has(chunk));
  }

  /**
   * Discards the output that a retry will write again: that of unfinished steps, and anything
   * written after the last completed step.
   */
  dropAttemptOutput(): void {
    this.#dropByOrigin((author) => this.#isIncompleteStep(author));
    this.#dropChunks((chunk) => this.#chunksSinceLastStep.has(chunk));
    this.#chunksSinceLastStep.clear();
    if (this.#chunks.length === this.#preRestartChunkCount)
      this.#dropByOrigin((author) => author === OUTSIDE_STEPS);
  }

  /**
   * Keeps the output written since the last completed step, which the next run would otherwise
   * discard. Called when the job suspends or restarts.
   */
  keepChunksSinceLastStep(): void {
    if (this.#chunksSinceLastStep.size > 0) this.#markChanged(this.#chunks.length);
    this.#chunksSinceLastStep.clear();
  }

  /**
   * Compacts the output written before the last `step.restart` by dropping its oldest chunks. The
   * whole list is then saved again.
   */
  dropOldestChunks(): void {
    const kept = keepNewestThatFit(this.#chunks.slice(0, this.#preRestartChunkCount), chunkBytes);
    this.#chunks.splice(0, this.#preRestartChunkCount - kept.length);
    this.#preRestartChunkCount = kept.length;
    this.#markChanged(0);
  }

  /**
   * Returns the changes since the previous call, as rows for the output table. The rows contain
   * every chunk from the first changed index to the end of the list.
   */
  takeUnsavedRows(): readonly Partial<OutputRow>[] {
    this.dropFailedOutput((step) => this.#stepsToDropAtFlush.has(step));
    let from = this.#firstChangedIndex;
    if (from === undefined) return [];
    this.#firstChangedIndex = undefined;
    const rows: Partial<OutputRow>[] = [];
    do {
      const row = this.#buildRow(from);
      rows.push(row);
      from += row.count;
    } while (from < this.#chunks.length);
    return rows;
  }

  #replaceFailedStepOutput(author: ChunkOrigin): void {
    if (this.#failedSteps.size === 0) return;
    // If the output is at its size limit, discard the chunks of failed steps now to make space.
    if (this.#truncatedSteps.size > 0) this.dropFailedOutput();
    else if (author === OUTSIDE_STEPS) this.#stepsToDropAtFlush = new Set(this.#failedSteps.keys());
    else this.dropFailedOutput((_, concurrentAuthors) => !concurrentAuthors.has(author));
  }

  #buildRow(from: number): Omit<OutputRow, "log"> {
    const texts: string[] = [];
    const authors: [ChunkOrigin, number][] = [];
    let length = 0;
    while (length < TARGET_CHARS_PER_ROW && from + texts.length < this.#chunks.length) {
      const { text, author } = this.#chunks[from + texts.length] as Chunk;
      texts.push(text);
      length += text.length + 1;
      const last = authors.at(-1);
      if (last?.[0] === author) last[1] += 1;
      else authors.push([author, 1]);
    }
    const isCut = this.#truncatedSteps.size > 0;
    const count = this.#chunksSinceLastStep.size;
    const notes: RowMetadata = {
      ...(authors.some(([author]) => author !== OUTSIDE_STEPS) && { authors }),
      ...(isCut && { cut: [...this.#truncatedSteps] }),
      ...(this.#passesOnFailedOutput && { failed: [...this.#failedSteps.keys()] }),
      ...(count > 0 && { unrecorded: { count, records: this.#recordedSteps.size } }),
    };
    const chunks = `[${texts.join(",")}]`;
    return { from, count: texts.length, isCut, chunks, notes: JSON.stringify(notes) };
  }

  #markChunksPreRestart(): void {
    const from = this.#chunks.findLastIndex(({ author }) => author === PRE_RESTART_ORIGIN) + 1;
    for (const { text } of this.#chunks.splice(from))
      this.#chunks.push({ text, author: PRE_RESTART_ORIGIN });
    this.#truncatedSteps.clear();
  }

  #loadStoredRow(from: number, row: StoredOutputRow): RowMetadata {
    const notes = readJson<RowMetadata>(row.notes) ?? {};
    const { authors: runLengths = [], cut } = notes;
    const authors = runLengths.flatMap(([author, count]) => Array<ChunkOrigin>(count).fill(author));
    this.#chunks.splice(from);
    for (const [index, chunk] of (readJson<unknown[]>(row.chunks) ?? []).entries())
      this.#chunks.push({ text: JSON.stringify(chunk), author: authors[index] ?? OUTSIDE_STEPS });
    this.#truncatedSteps = new Set(cut);
    return notes;
  }

  /**
   * Returns the index for a chunk written outside any step. A resumed handler may not have reached
   * some completed steps yet, and the chunk belongs before their stored output.
   */
  #replayInsertIndex(): number {
    if (this.#stepsToReplay.size === 0) return this.#chunks.length;
    const index = this.#chunks.findIndex(({ author }) => this.#stepsToReplay.has(author));
    return index === -1 ? this.#chunks.length : index;
  }

  #isIncompleteStep(author: ChunkOrigin): boolean {
    if (author === OUTSIDE_STEPS || author === PRE_RESTART_ORIGIN) return false;
    return !this.#recordedSteps.has(author) && !this.#failedSteps.has(author);
  }

  #dropByOrigin(shouldDrop: (author: ChunkOrigin) => boolean): void {
    this.#dropChunks(({ author }) => shouldDrop(author));
    for (const author of this.#truncatedSteps)
      if (shouldDrop(author) && this.#truncatedSteps.delete(author))
        this.#markChanged(this.#chunks.length);
  }

  #dropChunks(shouldDrop: (chunk: Chunk) => boolean): void {
    const first = this.#chunks.findIndex(shouldDrop);
    if (first === -1) return;
    this.#chunks = this.#chunks.filter((chunk) => !shouldDrop(chunk));
    this.#recomputeSize();
    this.#markChanged(first);
  }

  #recomputeSize(): void {
    const currentRoundChunks = this.#chunks.filter(({ author }) => author !== PRE_RESTART_ORIGIN);
    this.#preRestartChunkCount = this.#chunks.length - currentRoundChunks.length;
    this.#totalBytes = currentRoundChunks.reduce((sum, chunk) => sum + chunkBytes(chunk), 0);
  }

  #markChanged(index: number): void {
    this.#firstChangedIndex = Math.min(index, this.#firstChangedIndex ?? index);
  }
}

const chunkBytes = ({ text }: Chunk): number => Buffer.byteLength(text);
