import { DATABASES } from "../../support/drivers.js";
import { testCommitKinds } from "./commit-kinds.js";

for (const { driver, open } of DATABASES) if (driver === "node-postgres") testCommitKinds(open);
