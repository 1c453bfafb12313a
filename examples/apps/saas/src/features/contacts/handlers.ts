import { handlersFor } from "drizzle-queue/worker";
import { queue } from "../../queue.js";
import { setup } from "../../worker-setup.js";
import { contacts } from "./schema.js";

export const handlers = handlersFor(setup, {
  syncContacts: async ({ payload: { tenant, user }, crm, commit }) => {
    const emails = await crm.contactsOf(user); // slow work: no transaction is open
    const count = emails.length;
    return commit(async (tx) => {
      for (const email of emails)
        await tx.insert(contacts).values({ tenant, email }).onConflictDoNothing();
      await queue.send(tx, "contactsSynced", tenant, { type: "contactsSynced", tenant, count });
      return { count };
    });
  },
});
