import { execFile } from "node:child_process";
import { cpSync, mkdtempSync, renameSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { promisify } from "node:util";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { createAppFolder, installOwnPackage, writeAppFiles } from "../../support/app-folder.js";
import { installFixture } from "../../support/matrix/install-fixture.js";

/** It embeds no font, so the Japanese text needs a character map, and the tick a standard font. */
const PDF = `%PDF-1.4
1 0 obj <</Type/Catalog/Pages 2 0 R>> endobj
2 0 obj <</Type/Pages/Kids[3 0 R]/Count 1>> endobj
3 0 obj <</Type/Page/Parent 2 0 R/MediaBox[0 0 200 100]/Contents 4 0 R
  /Resources<</Font<</A 5 0 R/B 6 0 R>>>>>> endobj
4 0 obj <</Length 57>> stream
BT /A 20 Tf 10 60 Td (4) Tj /B 20 Tf <65E5672C8A9E> Tj ET
endstream endobj
5 0 obj <</Type/Font/Subtype/Type1/BaseFont/ZapfDingbats>> endobj
6 0 obj <</Type/Font/Subtype/Type0/BaseFont/HeiseiMin-W3/Encoding/UniJIS-UCS2-H
  /DescendantFonts[<</Type/Font/Subtype/CIDFontType0/BaseFont/HeiseiMin-W3
  /CIDSystemInfo<</Registry(Adobe)/Ordering(Japan1)/Supplement 2>>
  /FontDescriptor<</FontName/HeiseiMin-W3/Flags 6>>>>]>> endobj
trailer <</Root 1 0 R>>`;

const PDF_OPTIONS = `{
  data: new TextEncoder().encode(${JSON.stringify(PDF)}),
  cMapUrl: "node_modules/pdfjs-dist/cmaps/",
  standardFontDataUrl: "node_modules/pdfjs-dist/standard_fonts/",
}`;

const PARSE_PDF = `const parser = new PDFParse(${PDF_OPTIONS});
  console.log((await parser.getText()).text, (await parser.getScreenshot()).pages[0].dataUrl);`;

/** Each is built alone, so that none brings a file that another lacks. */
const PROGRAMS: readonly (readonly [name: string, code: string, expected: string])[] = [
  [
    "pino",
    `import pino from "pino";
    const open = (target) => pino.transport({ target, options: { colorize: false } });
    const transport = open("pino-pretty");
    pino({ base: null, timestamp: false }, transport).info("sent");
    await new Promise((resolve) => transport.on("close", resolve).on("ready", () => transport.end()));`,
    "INFO: sent",
  ],
  [
    "pdfjs-dist, minified",
    `import { getDocument } from "pdfjs-dist/legacy/build/pdf.min.mjs";
    const page = await (await getDocument(${PDF_OPTIONS}).promise).getPage(1);
    console.log((await page.getTextContent()).items.map((item) => item.str));`,
    "日本語",
  ],
  ["pdf-parse, imported", `import { PDFParse } from "pdf-parse"; ${PARSE_PDF}`, "日本語"],
  ["pdf-parse, required", `const { PDFParse } = require("pdf-parse"); ${PARSE_PDF}`, "日本語"],
  ["geo-tz", `import { find } from "geo-tz"; console.log(find(47.56, 7.59));`, "Europe/Zurich"],
  [
    "jimp",
    `import { Jimp, loadFont } from "jimp";
    import { SANS_16_BLACK } from "jimp/fonts";
    const label = { font: await loadFont(SANS_16_BLACK), x: 0, y: 0, text: "Paid" };
    console.log(await new Jimp({ width: 60, height: 30 }).print(label).getBase64("image/png"));`,
    "data:image/png",
  ],
  [
    "tesseract.js",
    `import { createWorker } from "tesseract.js";
    import english from "@tesseract.js-data/eng";
    const engine = await createWorker("eng", 1, { langPath: english.langPath, cacheMethod: "none" });
    const blankPage = Buffer.from("P1\\n32 32\\n" + "0 ".repeat(1024));
    console.log("Read", JSON.stringify((await engine.recognize(blankPage)).data.text));`,
    'Read ""',
  ],
];

const tools = createAppFolder(["esbuild", "@vercel/nft"]);
const app = join(tools, "app");
afterAll(() => rmSync(tools, { recursive: true }));

beforeAll(async () => {
  cpSync(installFixture("test/cli/build/packages"), app, { recursive: true });
  for (const name of [
    "drizzle-orm",
    "croner",
    "@exodus/bytes",
    "dotenv",
    "get-tsconfig",
    "resolve-pkg-maps",
  ]) {
    const installed = new URL(`../../../node_modules/${name}`, import.meta.url);
    cpSync(installed, join(app, "node_modules", name), { recursive: true });
  }
  await installOwnPackage(app);
}, 600_000);

const run = async (cwd: string, ...args: string[]): Promise<string> =>
  (await promisify(execFile)(process.execPath, args, { cwd, env: {} })).stdout;

test.each(PROGRAMS)("a built folder does what worker does: %s", async (_name, code, expected) => {
  const cli = "node_modules/drizzle-queue/dist/cli/main.js";
  // The timer keeps the process alive while pino's thread works.
  writeAppFiles(app, { "worker.ts": `setInterval(() => {}, 1000);\n${code}\nprocess.exit(0);` });
  const output = await run(app, cli, "worker", "worker.ts");
  expect(output).toContain(expected);

  await run(app, cli, "build", "worker.ts");
  const image = mkdtempSync(join(tmpdir(), "image-"));
  onTestFinished(() => rmSync(image, { recursive: true }));
  renameSync(join(app, ".worker"), join(image, "app"));
  expect(await run(join(image, "app"), "worker.mjs")).toBe(output);
});
