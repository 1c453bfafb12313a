import { defineConfig } from "vitest/config";

const url = process.env.TEST_DATABASE_URL ?? "postgres://postgres:secret@localhost:5432/app_test";

export default defineConfig({
  resolve: { tsconfigPaths: true },
  test: {
    env: { DATABASE_URL: url },
    setupFiles: "./test-setup.ts",
    fileParallelism: false, // the files share one database
  },
});
