import { rmSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { onTestFinished, vi } from "vitest";
import { importModule } from "../../../src/cli/loader/import-modules.js";
import { createAppFolder, writeAppFiles } from "../../support/app-folder.js";

/** Writes an app, and imports its main.ts as the command line does. */
export async function loadFiles(files: Readonly<Record<string, string | Uint8Array>>) {
  const folder = createAppFolder([]);
  onTestFinished(() => rmSync(folder, { recursive: true }));
  // Vitest leaves a bundle in node_modules to Node.
  writeAppFiles(folder, { "node_modules/dates/de.js": "", ...files });
  const write = vi.spyOn(process.stderr, "write").mockReturnValue(true);
  try {
    const exports = await importModule(join(folder, "main.ts"));
    const lines = write.mock.calls.map(([text]) => String(text));
    return { folder, exports, warnings: lines.filter((line) => line.startsWith("Warning: ")) };
  } finally {
    write.mockRestore();
  }
}
