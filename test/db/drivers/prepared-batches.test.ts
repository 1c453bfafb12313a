import { describePreparedBatches } from "./prepared-batches.js";

describePreparedBatches(/^pg/);
