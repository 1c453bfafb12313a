/** Finds the env file that the Drizzle config loads by itself, which the worker needs too. */
import { posix, resolve } from "node:path";
import process from "node:process";
import {
  envFileNames,
  findWorkspaceRoot,
  layerVariables,
  readEnvFile,
} from "../project/env-files.js";
import { findFiles, readCode, toAppPath } from "./app-files.js";

export interface EnvSource {
  /** The setting, if the file has one of the usual names. */
  readonly envFolder?: string;
  /** The files that `dev` needs as `--env`. */
  readonly files: readonly string[];
  readonly notes: readonly string[];
}

/** `known` names the variables that were set before the config was imported. */
export function findEnvSource(
  configFile: string,
  needed: readonly string[],
  known: readonly string[],
): EnvSource {
  const loaded = needed.filter((name) => process.env[name] && !known.includes(name));
  if (loaded.length === 0) return { files: [], notes: [] };
  const root = toAppPath(findWorkspaceRoot(resolve()) ?? ".");
  const named = readCode(configFile).match(/(?<=["'])[\w./-]*\.(env|vars)[\w.]*(?=["'])/g) ?? [];
  const file = [...named, ...findFiles(root, /^\.env(?!.*(example|sample|template|test))/)]
    .map(toAppPath)
    .find((path) => setsAll(path, loaded));
  const start = `${configFile} loads ${loaded.join(", ")}`;
  if (file === undefined)
    return {
      files: [],
      notes: [
        `${start} by itself. Make sure that the worker gets the same, from .env or your shell.`,
      ],
    };
  if (!envFileNames("development").includes(posix.basename(file)))
    return {
      files: [file],
      notes: [`${start} from ${file}, so pass that file to every command with --env.`],
    };
  return {
    envFolder: posix.dirname(file),
    files: [],
    notes: [`${start} from ${file}, so commands now read the env files of that folder too.`],
  };
}

export function describeEnvFiles(files: readonly string[]): string[] {
  const paths = files.map(toAppPath);
  const note = `init read ${paths.join(", ")}. drizzle-kit by itself reads only this folder's .env, so make sure that the first step below gets the same database.`;
  return paths.some((path) => path !== ".env") ? [note] : [];
}

function setsAll(file: string, names: readonly string[]): boolean {
  try {
    const variables = layerVariables([readEnvFile(file)]);
    return names.every((name) => variables[name] === process.env[name]);
  } catch {
    // Then the config has not read it either.
    return false;
  }
}
