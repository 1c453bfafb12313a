/**
 * Public entry "drizzle-queue/drain": runs jobs where no process lives long.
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
} from "./create-drain.js";
