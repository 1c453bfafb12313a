import { sql } from "drizzle-orm";
import { type IndexBuilder, index } from "drizzle-orm/pg-core";
import { sectionEntry, sectionOf } from "../row/states.js";

/**
 * Defines the index of tags, which the jobs table and the journal have (ADR 0052).
 *
 * - Both columns are written as expressions, and "off" as a text: drizzle-kit 0.31 reads them so, and each `push`
 *   would build the index anew otherwise.
 * - It has no pending list. Some enqueue would have to empty that, and each search would read it.
 */
export const tagsIndex = (tableName: string): IndexBuilder =>
  index(`${tableName}_tags_idx`)
    .using("gin", sql`tag_hashes`, sql.raw(`(array[${sectionEntry(sectionOf("id"), "outcome")}])`))
    .with({ fastupdate: "off" })
    .where(sql`tag_hashes is not null`);
