// The release checks select slow files to run on other versions of the drivers and Drizzle.
import { describePreparedBatches } from "./prepared-batches.js";

describePreparedBatches(/^(pg|postgres\.js)/);
