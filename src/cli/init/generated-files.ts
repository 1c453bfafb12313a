/** Recognizes files that a generator writes, and from which its next run would remove our edit. */
import { existsSync, readFileSync } from "node:fs";
import { blankComments } from "./app-files.js";

/** Each is about the file, unlike "ids are auto-generated" or "do not edit this column". */
const NOTICES: readonly RegExp[] = [
  /@generated\b|\bDO NOT (EDIT|MODIFY)\b(?!.*\bcolumn)/,
  /\b(do not|don't|never) (\w+ly )?(edit|modify|change) this file\b/i,
  /^\W*(do not|don't) (edit|modify)\W*($|manually|directly|by hand)/im,
  /\b(file|schema|this code) ((is|was|has been) )?(auto\w*[- ]?)?generated\b(?! column)/i,
  /^\W*(code |\w+: (?=auto))?(auto\w*[- ]?)?generated\W*($|(by|from|with|using|on|at|automatically|do not|(\w+ ){0,2}(file|code|schema))\b)/im,
];

/** Better Auth and the Drizzle generators for Prisma write no notice, but have default paths. */
const GENERATED_PATH =
  /(^|\/)(auth-schema\.\w+$|prisma\/drizzle\/)|[\W_]gen\.\w+$|(\b|_)generated(\b|_)/;

/** Reads only the comments above the code, since later ones are about a table or a column. */
export function hasGeneratedNotice(path: string): boolean {
  if (!existsSync(path)) return false;
  const text = readFileSync(path, "utf8");
  const header = text.slice(0, blankComments(text).search(/\b(import|export|const)\b|\{|$/));
  return NOTICES.some((notice) => notice.test(header));
}

export const seemsGenerated = (path: string): boolean =>
  GENERATED_PATH.test(path) || hasGeneratedNotice(path);
