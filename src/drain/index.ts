/**
 * The "drizzle-queue/drain" entry point: runs jobs on platforms without long-lived processes.
 *
 * @packageDocumentation
 */

export { type NodeRequest, type NodeResponse, nodeListener } from "../base/node-listener.js";
export {
  type CreateDrainOptions,
  createDrain,
  type Drain,
  type DrainAnswer,
  type DrainConfig,
  type DrainResult,
} from "./create-drain.js";
