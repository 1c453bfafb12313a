/** Removes the comments that name our statements, so that a pattern can match the start of the SQL. */
export const bareSql = (sql: string): string => sql.replaceAll(/\/\* drizzle-queue:\w+ \*\/ /g, "");
