import { drain } from "@/server/queue/drain";

export const maxDuration = 60; // seconds; keep the drain's own maxDuration below it
export const GET = drain;
