import { defineConfig } from "drizzle-kit";

export default defineConfig({
  dialect: "postgresql",
  schema: ["./src/schema.ts", "./src/features/*/schema.ts"],
  dbCredentials: { url: process.env["OWNER_DATABASE_URL"] ?? "" },
});
