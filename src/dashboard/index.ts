export { type NodeRequest, type NodeResponse, nodeListener } from "../base/node-listener.js";
export {
  createDashboard,
  type Dashboard,
  type DashboardAccess,
  type DashboardOptions,
} from "./create-dashboard.js";
