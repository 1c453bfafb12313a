/** Resources used by the database server. */
export interface ServerCost {
  /** The CPU time of all server processes, including those that have exited. */
  readonly cpuMs: number;
  readonly walBytes: number;
}

/** The PostgreSQL or Redis server in which a library stores its jobs. */
export interface Store {
  urlOf(database: string): string;
  create(database: string): Promise<void>;
  drop(database: string): Promise<void>;
  /** Returns the server's cumulative resource usage. */
  cost(): Promise<ServerCost>;
}

/** A proxy that adds latency to each round trip. */
export interface DelayProxy {
  /** Returns the URL that reaches a database through the proxy. */
  readonly urlOf: (database: string) => string;
  /** The same, but the proxy hides the backend's process id, as hosts' proxies and poolers do. */
  readonly hiddenPidUrlOf: (database: string) => string;
  /**
   * Counts how often a client wrote after a response, except on a worker's dedicated connections.
   */
  poolRoundTrips(): Promise<number>;
  /**
   * Starts recording the round trips of all connections, one for a login. The returned function
   * stops, and returns when each of them began.
   */
  recordRoundTrips(): Promise<() => Promise<readonly number[]>>;
  dispose(): Promise<void>;
}
