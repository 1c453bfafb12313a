/** Zips an album once its user has pressed "done" and the job of every photo has ended. */
import { and, eq, ne } from "drizzle-orm";
import { boolean, pgTable, primaryKey, text } from "drizzle-orm/pg-core";
import { cancelledJob, createQueue, defineJob, failedJob, type TxOf } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";

export const albums = pgTable("albums", {
  id: text("id").primaryKey(),
  isClosed: boolean("is_closed").notNull().default(false),
});
export const photos = pgTable(
  "photos",
  {
    album: text("album").notNull(),
    file: text("file").notNull(),
    status: text("status").notNull().default("open"),
  },
  (table) => [primaryKey({ columns: [table.album, table.file] })],
);

/** Replace these with your own code. Both must be safe to repeat. */
export const services = {
  resize: async (_file: string, _signal: AbortSignal): Promise<void> => {},
  zip: async (album: string, files: string[]): Promise<void> => console.log(album, files),
};

const photo = z.object({ album: z.string(), file: z.string() });
type Photo = z.output<typeof photo>;
type Tx = TxOf<typeof db>;

export const queue = createQueue({
  jobs: {
    resize: defineJob({
      payload: photo,
      whenFailed: "photoFailed",
      whenCancelled: "photoCancelled",
    }),
    photoFailed: defineJob({ payload: failedJob(photo) }),
    photoCancelled: defineJob({ payload: cancelledJob(photo) }),
    zip: defineJob({ payload: z.string(), idempotencyKey: (album) => album }),
  },
});

/** Call this before you touch a photo. In the other order, a repeated upload can deadlock. */
async function lockAlbum(tx: Tx, id: string) {
  const [album] = await tx.select().from(albums).where(eq(albums.id, id)).for("update");
  if (!album) throw new Error(`There is no album ${id}.`);
  return album;
}

const hasStatus = (album: string, status: string) =>
  and(eq(photos.album, album), eq(photos.status, status));

async function zipIfReady(tx: Tx, album: string) {
  const open = await tx.$count(photos, hasStatus(album, "open"));
  if (open === 0) await queue.enqueue(tx, "zip", album);
}

/** Returns false if the upload came after "done". */
export const addPhoto = (upload: Photo) =>
  db.transaction(async (tx) => {
    if ((await lockAlbum(tx, upload.album)).isClosed) return false;
    const added = await tx.insert(photos).values(upload).onConflictDoNothing().returning();
    if (added.length > 0) await queue.enqueue(tx, "resize", upload);
    return true;
  });

export const pressDone = (album: string) =>
  db.transaction(async (tx) => {
    await lockAlbum(tx, album);
    await tx.update(albums).set({ isClosed: true }).where(eq(albums.id, album));
    await zipIfReady(tx, album);
  });

async function closePhoto(tx: Tx, { album, file }: Photo, status: string) {
  const { isClosed } = await lockAlbum(tx, album);
  // A late follow-up must not overwrite the success of a requeued job.
  const isUnfinished = and(
    eq(photos.album, album),
    eq(photos.file, file),
    ne(photos.status, "done"),
  );
  await tx.update(photos).set({ status }).where(isUnfinished);
  if (isClosed) await zipIfReady(tx, album);
}

export const handlers = defineHandlers(queue, db, {
  resize: async ({ payload, signal, commit }) => {
    await services.resize(payload.file, signal);
    await commit((tx) => closePhoto(tx, payload, "done"));
  },
  photoFailed: async ({ payload: { payload }, commit }) => {
    if (payload) await commit((tx) => closePhoto(tx, payload, "failed"));
  },
  photoCancelled: async ({ payload: { payload }, commit }) => {
    if (payload) await commit((tx) => closePhoto(tx, payload, "cancelled"));
  },
  zip: async ({ payload: album }) => {
    const done = await db.select().from(photos).where(hasStatus(album, "done"));
    await services.zip(album, done.map(({ file }) => file).sort());
  },
});
