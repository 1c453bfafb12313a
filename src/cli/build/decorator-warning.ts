/** Warns of NestJS classes that need decorator metadata, which esbuild does not emit. */
import { relative } from "node:path";
import type { Source } from "./bundle-app.js";

/** Finds a constructor parameter without `@Inject`. Only esbuild's output matches, not tsc's. */
function injectsByType({ code }: Source): boolean {
  if (!code.includes('"@nestjs/') || !code.includes("__decorateClass(")) return false;
  const parameters = code.match(/\bconstructor\([^)]+/g)?.flatMap((list) => list.split(",")) ?? [];
  return parameters.length > (code.match(/__decorateParam\(/g)?.length ?? 0);
}

export function describeLostMetadata(sources: readonly Source[]): readonly string[] {
  const source = sources.find(injectsByType);
  if (source === undefined) return [];
  return [
    `Services that NestJS injects by type, as in ${relative(".", source.path)}, will be undefined, because this build has no decorator metadata. Run nest build first, and pass the compiled worker file.`,
  ];
}
