export { type InsertedJob, milliseconds } from "../row/insert.js";
export { IS_ALIVE, LOOK_HOLDS_MS, wakeFor } from "./wake.js";
