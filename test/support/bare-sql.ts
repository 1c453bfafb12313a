/** Returns SQL as the source has it: without its name, and without the schema of built-ins. */
export const bareSql = (sql: string): string =>
  sql
    .replaceAll(/\/\* drizzle-queue:\w+ \*\/ |pg_catalog\.(?=\w+\()/g, "")
    .replaceAll(/operator\(pg_catalog\.(.+?)\)/g, "$1");
