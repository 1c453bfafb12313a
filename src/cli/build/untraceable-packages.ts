/** Popular packages that load files in ways that the tracer cannot follow. */
import { findInstalled } from "../project/packages.js";
import { withSlashes } from "./paths.js";

/** Code that only the tracer sees, at the end of matching files. `$1` is the pattern's group. */
interface Hint {
  readonly file: RegExp;
  readonly code: string;
}

/** Makes the tracer copy a file or a folder, if it exists. */
const formatRead = (path: string): string => `read(__dirname + "/${path}");`;

const PDF_IMPORTS =
  'import("./pdf.worker.mjs"); import("./pdf.worker.js"); import("@napi-rs/canvas");';

const HINTS: readonly Hint[] = [
  {
    file: /\/pdfjs-dist\/(legacy\/)?build\/pdf(\.min)?\.m?js$/,
    // Without its data, PDF.js leaves out text and images, and does not fail.
    code:
      PDF_IMPORTS +
      ["cmaps", "standard_fonts", "wasm", "iccs"]
        .map((name) => formatRead(`../${name}`) + formatRead(`../../${name}`))
        .join(""),
  },
  { file: /\/pdf-parse\/dist\/pdf-parse\/cjs\/index\.cjs$/, code: PDF_IMPORTS },
  { file: /\/tesseract\.js-core\/([\w-]+)\.js$/, code: formatRead("$1.wasm") },
  {
    file: /\/geo-tz\/dist\/find(?:-all|(-\w+))\.js$/,
    code: formatRead("../data/timezones$1.geojson.geo.dat"),
  },
  { file: /\/@jimp\/plugin-print\/dist\/\w+\/fonts\.js$/, code: formatRead("../fonts") },
];

export const getTracerHints = (path: string): string =>
  HINTS.map(
    ({ file, code }) => file.exec(withSlashes(path))?.[0].replace(file, `\n;${code}`) ?? "",
  ).join("");

function findPinoTransports(code: string): readonly string[] {
  if (!/pino|\btransport\b/.test(code)) return [];
  // A condition or a constant may choose the target.
  const mentioned = code.match(/(?<=(?<!from )")(@[\w.-]+\/pino|pino-)[\w.-]*(?=")/g) ?? [];
  return [
    ...(code.match(/(?<=\btarget: ")[@\w][\w@/.-]*(?=")/g) ?? []),
    ...mentioned.filter((name) => findInstalled(name)),
  ];
}

/** Returns the packages that will be loaded by name, given a source file of the app. */
export function listLoadedByName(code: string): readonly string[] {
  // An app may use only the data of PDF.js, for a package that has its own copy of the code.
  const usesPdfData = /\b(cMap|standardFontData)Url\b/.test(code) && findInstalled("pdfjs-dist");
  return [...findPinoTransports(code), ...(usesPdfData ? ["pdfjs-dist"] : [])];
}
