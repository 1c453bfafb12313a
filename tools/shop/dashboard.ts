/** The shop's dashboard, with every action enabled. */
import type { DashboardOptions } from "drizzle-queue/dashboard";
import { queue, schedules } from "./app.js";

/** The options of `createDashboard`, except `db`. */
export const DASHBOARD_OPTIONS = {
  queue,
  schedules,
  basePath: "/",
  authorize: () => true,
  showPayloads: true,
  allow: ["enqueue", "send", "reschedule", "delete", "edit-payload", "run-schedule", "set-limit"],
  name: "Shop",
  environment: "production",
} as const satisfies Omit<DashboardOptions, "db">;
