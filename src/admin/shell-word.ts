/** Quotes a name for a shell, which then takes it as one word and runs nothing in it. */
export const shellWord = (name: string): string =>
  /^[\w-]+$/.test(name) ? name : `'${name.replaceAll("'", `'\\''`)}'`;
