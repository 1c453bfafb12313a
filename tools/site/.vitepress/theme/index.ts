/// <reference types="vitepress/client" />
import { inBrowser, type Theme } from "vitepress";
import DefaultTheme from "vitepress/theme-without-fonts";
import "./style.css";

/** The search box takes 64 characters, which cuts questions short, and has no option for more. */
function allowLongQueries({ target }: FocusEvent): void {
  if (target instanceof HTMLInputElement && target.type === "search") {
    target.removeAttribute("maxlength");
  }
}

export default {
  extends: DefaultTheme,
  enhanceApp(): void {
    if (inBrowser) document.addEventListener("focusin", allowLongQueries);
  },
} satisfies Theme;
