import {
  type bigint,
  customType,
  type integer,
  jsonb,
  type smallint,
  type text,
  timestamp,
} from "drizzle-orm/pg-core";
import { MAX_DATE_MS } from "../row/states.js";

// The type of an exported table would normally name inner types of the drizzle-orm version that
// this package was built with. The aliases below use the drizzle-orm of the app instead. So one
// build fits every supported major version.

declare const textColumn: ReturnType<typeof text>;
declare const jsonbColumn: ReturnType<typeof jsonb>;
declare const integerColumn: ReturnType<typeof integer>;
declare const bigintColumn: BigInt53;

/** A `text` column whose values are `T`. */
export type Text<T extends string = string> = ReturnType<typeof textColumn.$type<T>>;

/**
 * A `text[]` column. One major version adds the number of dimensions to the column, the other wraps
 * it.
 */
export type TextList = (typeof textColumn)["array"] extends (dimensions: "[]") => unknown
  ? Text & { readonly _: { readonly dimensions: 1 } }
  : ReturnType<(typeof textColumn)["array"]>;

/** A `jsonb` column whose values are `T`. */
export type Json<T = unknown> = ReturnType<typeof jsonbColumn.$type<T>>;

/** A `timestamptz` column, read as a `Date`. */
export type Instant = ReturnType<typeof timestamp<"date">>;

/** A `bigint` column, read as a number. That is exact up to 2^53, which no id here reaches. */
export type BigInt53 = ReturnType<typeof bigint<"number">>;

/** An `integer` column. */
export type Int = ReturnType<typeof integer>;

/** An `integer[]` column, declared as {@link TextList} is. */
export type IntList = (typeof integerColumn)["array"] extends (dimensions: "[]") => unknown
  ? Int & { readonly _: { readonly dimensions: 1 } }
  : ReturnType<(typeof integerColumn)["array"]>;

/** A `bigint[]` column, declared as {@link TextList} is. */
export type BigIntList = (typeof bigintColumn)["array"] extends (dimensions: "[]") => unknown
  ? BigInt53 & { readonly _: { readonly dimensions: 1 } }
  : ReturnType<(typeof bigintColumn)["array"]>;

/** A `smallint` column. */
export type SmallInt = ReturnType<typeof smallint>;

/** A `bytea` column. */
export type Bytes = ReturnType<ReturnType<typeof customType<{ data: Uint8Array }>>>;

/** The column made `not null`. */
export type NotNull<B extends { notNull: (...args: never) => unknown }> = ReturnType<B["notNull"]>;

/** The column with a default, optional on insert. */
export type HasDefault<B extends { default: (...args: never) => unknown }> = ReturnType<
  B["default"]
>;

/** The column as the primary key. */
export type PrimaryKey<B extends { primaryKey: (...args: never) => unknown }> = ReturnType<
  B["primaryKey"]
>;

/** The column as an identity that PostgreSQL always generates. It is left out on insert. */
export type Identity<B extends { generatedAlwaysAsIdentity: (...args: never) => unknown }> =
  ReturnType<B["generatedAlwaysAsIdentity"]>;

/**
 * Makes a `timestamptz` column.
 *
 * @internal Its inferred type belongs to one major version, so it must not get into the
 * declarations.
 */
export const instant = <Name extends string>(name: Name) =>
  timestamp(name, { withTimezone: true, mode: "date" });

/** Lets a builder make a column with other members. The column keeps its type, for drizzle-kit and for the compiler. */
function withMembers<Builder extends object>(builder: Builder, members: object): Builder {
  const { build } = builder as unknown as { readonly build: (table: unknown) => object };
  return Object.assign(builder, {
    build: (table: unknown) => Object.assign(build.call(builder, table), members),
  });
}

/**
 * Makes a `timestamptz` column that reads every value as a valid `Date`. `'infinity'` is the last
 * time that a `Date` can hold, and that time is written as `'infinity'`.
 *
 * @internal As above.
 */
export const dueTime = <Name extends string>(name: Name) =>
  withMembers(instant(name), {
    // Drizzle 1.0 then hands over PostgreSQL's text, as 0.45 does.
    codec: "timestamptz:string",
    mapFromDriverValue(value: string | number | Date): Date {
      const ms = typeof value === "string" ? parseTime(value) : Number(value);
      return new Date(Math.max(-MAX_DATE_MS, Math.min(ms, MAX_DATE_MS)));
    },
    mapToDriverValue(value: Date | string): string {
      if (typeof value === "string") return value;
      if (Math.abs(value.getTime()) !== MAX_DATE_MS) return value.toISOString();
      return value.getTime() > 0 ? "infinity" : "-infinity";
    },
  });

const TIME = /^(\d+)(-\d\d-\d\d)[ T]([\d:.]+)([+-])(\d\d)(?::(\d\d))?(?::(\d\d))?( BC)?$/;

/**
 * Reads PostgreSQL's text of a time, as milliseconds since 1970. `Date` alone takes the year 50 for
 * 1950, and refuses an offset with seconds, which most time zones had in 1880.
 */
function parseTime(text: string): number {
  if (text.endsWith("infinity")) return text.startsWith("-") ? -MAX_DATE_MS : MAX_DATE_MS;
  const parts = TIME.exec(text);
  if (parts === null) return Date.parse(text);
  const [, digits, day, time, sign, hours, minutes = 0, seconds = 0, era] = parts;
  const year = era === undefined ? Number(digits) : 1 - Number(digits);
  const isoYear = (year < 0 ? "-" : "+") + String(Math.abs(year)).padStart(6, "0");
  const offsetMs = ((Number(hours) * 60 + Number(minutes)) * 60 + Number(seconds)) * 1_000;
  const ms = Date.parse(`${isoYear}${day}T${time}Z`) + (sign === "+" ? -offsetMs : offsetMs);
  // PostgreSQL has later years than JavaScript.
  return Number.isNaN(ms) ? MAX_DATE_MS : ms;
}

/**
 * Makes a `jsonb` column whose values are read as the driver gives them.
 *
 * Drivers parse JSON already. Drizzle 0.45 would parse a text again, and turn the text "10.5" into
 * a number.
 *
 * @internal As above.
 */
export const json = <Name extends string>(name: Name) =>
  withMembers(jsonb(name), { mapFromDriverValue: (value: unknown): unknown => value });

/**
 * Makes a `bytea` column. Relational queries return bytes inside of JSON, as a hexadecimal text.
 *
 * @internal As above.
 */
export const bytes = customType<{ data: Uint8Array }>({
  dataType: () => "bytea",
  fromDriver: (value) => (typeof value === "string" ? fromHex(value) : (value as Uint8Array)),
});

/** Reads PostgreSQL's text form of bytes: `\x` and two digits for each byte. */
function fromHex(text: string): Uint8Array {
  return Uint8Array.from(text.slice(2).match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));
}
