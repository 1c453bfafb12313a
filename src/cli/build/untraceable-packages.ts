/** Popular packages that load files in ways that the tracer cannot follow. */
import { sep } from "node:path";
import { findInstalled } from "../project/packages.js";

interface UntraceablePackage {
  /** The packages that it will load by name, given a source file of the app. */
  readonly findInApp?: (code: string) => readonly string[];
  /** Code that only the tracer sees, at the end of matching files. `$1` is the pattern's group. */
  readonly hint?: { readonly file: RegExp; readonly code: string };
}

/** Makes the tracer copy a file or a folder, if it exists. */
const formatRead = (path: string): string => `read(__dirname + "/${path}");`;

const PDF_IMPORTS =
  'import("./pdf.worker.mjs"); import("./pdf.worker.js"); import("@napi-rs/canvas");';

const PACKAGES: Readonly<Record<string, UntraceablePackage>> = {
  pino: { findInApp: findTransports },
  "pdfjs-dist": {
    // An app may use only its data, for a package that has its own copy of PDF.js.
    findInApp: (code: string): readonly string[] =>
      /\b(cMap|standardFontData)Url\b/.test(code) && findInstalled("pdfjs-dist")
        ? ["pdfjs-dist"]
        : [],
    hint: {
      file: /\/pdfjs-dist\/(legacy\/)?build\/pdf(\.min)?\.m?js$/,
      // Without its data, PDF.js leaves out text and images, and does not fail.
      code:
        PDF_IMPORTS +
        ["cmaps", "standard_fonts", "wasm", "iccs"]
          .map((name) => formatRead(`../${name}`) + formatRead(`../../${name}`))
          .join(""),
    },
  },
  "pdf-parse": {
    hint: { file: /\/pdf-parse\/dist\/pdf-parse\/cjs\/index\.cjs$/, code: PDF_IMPORTS },
  },
  "tesseract.js": {
    hint: { file: /\/tesseract\.js-core\/([\w-]+)\.js$/, code: formatRead("$1.wasm") },
  },
  "geo-tz": {
    hint: {
      file: /\/geo-tz\/dist\/find(?:-all|(-\w+))\.js$/,
      code: formatRead("../data/timezones$1.geojson.geo.dat"),
    },
  },
  jimp: {
    hint: { file: /\/@jimp\/plugin-print\/dist\/\w+\/fonts\.js$/, code: formatRead("../fonts") },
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
    .flatMap(({ hint }) => hint ?? [])
    .map(
      ({ file, code }) =>
        file.exec(path.replaceAll(sep, "/"))?.[0].replace(file, `\n;${code}`) ?? "",
    )
    .join("");
