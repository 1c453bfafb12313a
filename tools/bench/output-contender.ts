/** What a library has to do for the benchmark of streamed output. A chunk is the text of the time at which it was due. */
export interface OutputContender {
  /** Starts jobs, each of which writes what `model` yields, in a step. @returns Their ids. */
  write(count: number, model: () => AsyncIterable<string>): Promise<readonly string[]>;
  /** Prepares a process that only reads. */
  openReader(): Promise<void>;
  /** Follows a job until it has ended. */
  read(id: string, onChunk: (chunk: string) => void): Promise<void>;
}

export interface OutputOptions {
  readonly url: string;
  /** The app itself writes the chunks of so many milliseconds as one. */
  readonly gatherMs?: number | undefined;
}

/** What is measured. Each process has a role of its own, by which the server counts its statements. */
export interface OutputTask extends Omit<OutputOptions, "url"> {
  readonly urls: Readonly<Record<"writer" | "reader" | "watcher", string>>;
  readonly jobs: number;
  readonly readers: number;
  readonly seconds: number;
}

export interface OutputFigures {
  readonly p50: number;
  readonly p99: number;
  /** Of all chunks that all readers were to get. */
  readonly percentRead: number;
  readonly writerStatements: number;
  readonly readerStatements: number;
}

/** The time between two chunks of a job, in milliseconds. */
export const CHUNK_MS = 20;
