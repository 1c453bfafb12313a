import { combine } from "drizzle-queue";
import * as accounts from "./features/accounts/handlers.js";
import * as billing from "./features/billing/handlers.js";
import * as contacts from "./features/contacts/handlers.js";
import * as webhooks from "./features/webhooks/handlers.js";

export const handlers = combine(
  accounts.handlers,
  billing.handlers,
  contacts.handlers,
  webhooks.handlers,
);
