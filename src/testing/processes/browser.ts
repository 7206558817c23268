/** Drives headless Chromium (Debian's package) with Playwright. */

import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { type Browser, chromium } from "playwright-core";

const executablePath = ["chromium", "chromium-browser", "google-chrome"]
  .flatMap((name) => (process.env["PATH"] ?? "").split(delimiter).map((directory) => join(directory, name)))
  .find((path) => existsSync(path));

/** The reason to skip browser tests, or false. */
export const whyNoBrowser = executablePath === undefined && "no chromium is installed";

export function launchBrowser(): Promise<Browser> {
  return chromium.launch({
    executablePath: executablePath ?? "chromium",
    args: ["--disable-gpu", "--disable-quic"],
    timeout: 180_000,
  });
}
