import type { Statement } from "../drizzle/executor.js";

/**
 * Writes the values of a statement into its text, so that it can be sent together with others.
 *
 * Only numbers and null are let in. A text of somebody else's never becomes part of SQL.
 *
 * @throws {TypeError} when there is another value, which is a bug of this library.
 */
export const withoutParameters = ({ name, text, values }: Statement): string =>
  // A quoted name stays as it is, since it may hold a dollar sign.
  text.replaceAll(/"[^"]*"|\$(\d+)/g, (whole, place?: string) =>
    place === undefined ? whole : literal(name, values, Number(place)),
  );

/** Gives the values of a statement as `execute` takes them, under the same rule. */
export const asArguments = ({ name, values }: Statement): string =>
  values.length === 0
    ? ""
    : `(${values.map((_, index) => literal(name, values, index + 1)).join(", ")})`;

function literal(name: string, values: Statement["values"], place: number): string {
  const value = values[place - 1];
  if (value === null) return "null";
  // In brackets, since a cast binds closer than a minus.
  if (typeof value === "number" && Number.isFinite(value)) return `(${value})`;
  throw new TypeError(`${name}: parameter ${place} cannot be part of the text.`);
}

/** SQL that can be sent together with other SQL: a text, or a statement whose values are numbers or null. */
export type Sql = string | Statement;

/** Gives such SQL as a text without parameters. */
export const plainText = (sql: Sql): string =>
  typeof sql === "string" ? sql : withoutParameters(sql);
