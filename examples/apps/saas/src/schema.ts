export * from "drizzle-queue/schema"; // the queue's tables join your migrations
