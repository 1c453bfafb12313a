/** Classifies the paths of a build. */
import { isAbsolute, relative, sep } from "node:path";

export const isInstalled = (path: string): boolean => /[\\/]node_modules[\\/]/.test(path);

export const isCode = (path: string): boolean => /\.([cm]?[jt]sx?|node)$/.test(path);

/** A folder also contains itself. */
export function contains(folder: string, path: string): boolean {
  const rest = relative(folder, path);
  return rest.split(sep)[0] !== ".." && !isAbsolute(rest);
}
