import type { COMMANDS } from "../../src/cli/command-list.js";

/** Returns each command's option names and types, keyed by command name. */
export async function listOptions(commands: typeof COMMANDS, common: object): Promise<object> {
  const entries = commands.map(async ({ name, load }) => {
    const { options } = await load();
    const types = Object.entries({ ...options, ...common }).map(([option, { type }]) => [
      option,
      type,
    ]);
    return [name, Object.fromEntries(types)];
  });
  return Object.fromEntries(await Promise.all(entries));
}
