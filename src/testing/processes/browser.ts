/** Drives headless Chromium (Debian's package) with Playwright, and checks pages with axe-core. */

import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import axe from "axe-core";
import { type Browser, chromium, type Page } from "playwright-core";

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

/** The page's accessibility violations, in the light and the dark scheme. Only colours differ between them. */
export async function accessibilityViolations(page: Page): Promise<string[]> {
  const found: string[] = [];
  await page.evaluate(axe.source);
  for (const colorScheme of ["light", "dark"] as const) {
    await page.emulateMedia({ colorScheme });
    const only = colorScheme === "dark" && { runOnly: ["color-contrast", "link-in-text-block"] };
    // Without `resultTypes`, axe also computes a selector for each element that passes.
    const options = JSON.stringify({ resultTypes: ["violations"], ...only });
    const list = `({ violations }) => violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => "${colorScheme}: " + id + ": " + html))`;
    found.push(...(await page.evaluate<string[]>(`axe.run(${options}).then(${list})`)));
  }
  return found;
}
