/** Popular packages that load files in ways that the tracer cannot follow. */
import { findInstalled } from "../project/packages.js";

interface UntraceablePackage {
  /** The packages that it will load by name, given a source file of the app. */
  readonly findInApp?: (code: string) => readonly string[];
  /** Code that the tracer sees at the end of the matching files. It never runs. */
  readonly hint?: { readonly file: RegExp; readonly code: string };
}

const PACKAGES: Readonly<Record<string, UntraceablePackage>> = {
  pino: { findInApp: findTransports },
  "pdfjs-dist": {
    hint: {
      file: /pdfjs-dist.*[\\/]pdf\.mjs$/,
      code: 'import "./pdf.worker.mjs"; import "@napi-rs/canvas";',
    },
  },
};

function findTransports(code: string): readonly string[] {
  if (!/pino|\btransport\b/.test(code)) return [];
  // A condition or a constant may choose the target.
  const mentioned = code.match(/(?<=(?<!from )")(@[\w.-]+\/pino|pino-)[\w.-]*(?=")/g) ?? [];
  return [
    ...(code.match(/(?<=\btarget: ")[@\w][\w@/.-]*(?=")/g) ?? []),
    ...mentioned.filter((name) => findInstalled(name)),
  ];
}

export const listLoadedByName = (code: string): readonly string[] =>
  Object.values(PACKAGES).flatMap(({ findInApp }) => findInApp?.(code) ?? []);

export const getTracerHints = (path: string): string =>
  Object.values(PACKAGES)
    .map(({ hint }) => (hint?.file.test(path) ? `\n;${hint.code}` : ""))
    .join("");
