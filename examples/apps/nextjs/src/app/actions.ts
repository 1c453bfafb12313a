"use server";
import { revalidatePath } from "next/cache";
import { signUp, signUpForm } from "@/server/sign-up";

export async function signUpAction(form: FormData) {
  await signUp(signUpForm.parse(Object.fromEntries(form)));
  revalidatePath("/");
}
