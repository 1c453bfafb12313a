import { asc, eq } from "drizzle-orm";
import { connection } from "next/server";
import { db } from "@/server/db";
import { letters, users } from "@/server/db/schema";
import { signUpAction } from "./actions";

export const maxDuration = 60; // on Vercel, the drain runs after the server action

export default async function Page() {
  await connection(); // reads the rows at each request, not at build time
  const rows = await db
    .select({ id: users.id, name: users.name, letter: letters.body })
    .from(users)
    .leftJoin(letters, eq(letters.userId, users.id))
    .orderBy(asc(users.name))
    .limit(100);
  return (
    <main>
      <h1>Sign up</h1>
      <form action={signUpAction}>
        <input name="name" aria-label="Name" required maxLength={100} />
        <button type="submit">Sign up</button>
      </form>
      <ul>
        {rows.map(({ id, name, letter }) => (
          <li key={id}>
            {name}: {letter ?? "the letter is on its way"}
          </li>
        ))}
      </ul>
    </main>
  );
}
