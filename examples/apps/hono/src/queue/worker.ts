import { createWorker } from "drizzle-queue/worker";
import { db } from "../db.js";
import { handlers } from "./handlers.js";
import { queue } from "./index.js";

export const worker = createWorker({ queue, db, handlers });
