import { transformSync } from "esbuild";
import { codeBlocks, readPage } from "./pages.js";

/**
 * Evaluates the code block of `page` that contains `marker`, with `bindings` replacing its imports.
 * Returns the value of the variable `name`.
 */
export function evaluateDocsBlock(
  page: string,
  marker: string,
  name: string,
  bindings: object,
): unknown {
  const block = codeBlocks(readPage(page)).find(({ code }) => code.includes(marker));
  const source = block?.code.replaceAll(/^import .*$|^export /gm, "") ?? "";
  const { code } = transformSync(source, { loader: "ts" });
  // oxlint-disable-next-line typescript/no-implied-eval -- The manual's own text is what is tested.
  return new Function(...Object.keys(bindings), `${code}; return ${name};`)(
    ...Object.values(bindings),
  );
}
