import { createWorker } from "drizzle-queue/worker";
import { db } from "@/server/db";
import { queue } from "@/server/queue";
import { handlers } from "@/server/queue/handlers";
import { schedules } from "@/server/queue/schedules";

export const worker = createWorker({ queue, db, handlers, schedules });
