import { SnoozeJob } from "drizzle-queue";
import { handlersFor } from "drizzle-queue/worker";
import { setup } from "../../worker-setup.js";
import { accountOf } from "../accounts/account.js";

export const handlers = handlersFor(setup, {
  deliverWebhook: async ({ payload, context, job, signal }) => {
    const account = await accountOf(context.tenant);
    if (!account?.webhookUrl) return;
    // Tenants choose this URL. In production, send through a proxy that refuses internal addresses.
    const answer = await fetch(account.webhookUrl, {
      method: "POST",
      // With several databases, give each an id range (docs/reference/sharding.md), or these ids repeat.
      headers: { "content-type": "application/json", "webhook-id": String(job.id) },
      body: JSON.stringify(payload),
      redirect: "error",
      signal,
    });
    await answer.body?.cancel();
    if (answer.status === 429) {
      const seconds = Number(answer.headers.get("retry-after")) || 60;
      const delay = { seconds: Math.min(Math.max(seconds, 1), 3_600) };
      throw new SnoozeJob({ delay, throttle: "limitKey" }); // this tenant's other webhooks wait too
    }
    if (!answer.ok) throw new Error(`HTTP ${answer.status}`);
  },
});
