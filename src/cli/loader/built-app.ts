/** What the entry file of a built folder tells the `worker` command. */
export interface BuiltApp {
  /** The URL of the folder. */
  readonly url: string;
  /** The URL of the folder that it mirrors, with which the paths in its bundles begin. */
  readonly origin: string;
  /** Where `build` ran, relative to either. */
  readonly appFolder: string;
  /** The files to import from there. The last is the worker's, and the others are preloads. */
  readonly bundles: readonly string[];
  /** The names that the app imports from SvelteKit's `$env/static`. */
  readonly variables: readonly string[];
  /** The values that `NEXT_PUBLIC_*` and `VITE_*` had at the build. */
  readonly defaults: Readonly<Record<string, string>>;
  readonly urlVariable: string | undefined;
}

export const BUILT_APP_KEY = "drizzle-queue.built-app";

export const getBuiltApp = (): BuiltApp | undefined =>
  Reflect.get(globalThis, Symbol.for(BUILT_APP_KEY));

export const LOAD_ADVICE =
  "If a file or a package is missing, build again with --include and its name. Mount a credential file instead. Copy the folder with its symbolic links, and let the worker's user own it.";
