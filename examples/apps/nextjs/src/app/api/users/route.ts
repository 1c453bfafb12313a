import { signUp, signUpForm } from "@/server/sign-up";

export const maxDuration = 60; // on Vercel, the drain runs after the response

export async function POST(request: Request) {
  const form = signUpForm.safeParse(await request.json().catch(() => undefined));
  if (!form.success) return Response.json({ error: "A name is needed." }, { status: 400 });
  return Response.json(await signUp(form.data), { status: 201 });
}
