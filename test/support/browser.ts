import { type Browser, chromium } from "playwright-core";
import { findProgram, pathsOf, requireInCi } from "./programs.js";

const EXECUTABLE_NAMES = ["chromium", "chromium-browser", "google-chrome"];

/** Without these flags Chromium keeps contacting Google's servers in the background. */
const OFFLINE_FLAGS = [
  "--disable-gpu",
  "--disable-quic",
  "--no-first-run",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
];

/**
 * Undefined if Chromium is not on PATH (`apt-get install chromium`). Tests that need it say so in
 * their title: `test.skipIf(chromiumPath === undefined)("in Chromium, …")`.
 */
export const chromiumPath: string | undefined = findProgram(pathsOf(...EXECUTABLE_NAMES));
requireInCi("chromium", chromiumPath !== undefined);

/**
 * Starts headless Chromium with an empty profile. The caller must close it. Playwright turns the
 * back-forward cache off, which users have on.
 */
export async function openBrowser({ hasBackForwardCache = false } = {}): Promise<Browser> {
  if (chromiumPath === undefined)
    throw new Error("There is no Chromium on PATH: apt-get install chromium.");
  const ignoreDefaultArgs = hasBackForwardCache ? ["--disable-back-forward-cache"] : [];
  return chromium.launch({ executablePath: chromiumPath, args: OFFLINE_FLAGS, ignoreDefaultArgs });
}
