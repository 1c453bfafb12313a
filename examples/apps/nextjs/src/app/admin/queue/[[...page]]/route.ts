import { createDashboard } from "drizzle-queue/dashboard";
import { db } from "@/server/db";
import { queue } from "@/server/queue";

const dashboard = createDashboard({
  queue,
  db,
  basePath: "/admin/queue",
  authorize: (request) => {
    const password = process.env.DASHBOARD_PASSWORD;
    const isOperator =
      request.headers.get("authorization") === `Basic ${btoa(`admin:${password}`)}`;
    if (password && isOperator) return true;
    return new Response("Who is it?", { status: 401, headers: { "www-authenticate": "Basic" } });
  },
});

export const GET = dashboard;
export const POST = dashboard;
