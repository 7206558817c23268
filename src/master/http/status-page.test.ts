import assert from "node:assert/strict";
import { test } from "node:test";
import { statusPage } from "./status-page.ts";

const cluster = {
  clusterId: "c",
  name: "test",
  journal: "local",
  leader: undefined,
  term: 1,
  files: 0,
  directories: 0,
  masters: [],
  workers: [],
} as unknown as Parameters<typeof statusPage>[0]["cluster"];

/** WCAG 2.2, relative luminance and contrast ratio. */
function luminance(colour: string): number {
  const [red = 0, green = 0, blue = 0] = [1, 3, 5].map((at) => {
    const part = Number.parseInt(colour.slice(at, at + 2), 16) / 255;
    return part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4;
  });
  return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
}

function contrast(one: string, other: string): number {
  const [dark = 0, light = 0] = [luminance(one), luminance(other)].sort((a, b) => a - b);
  return (light + 0.05) / (dark + 0.05);
}

test("every colour of text can be read on a light and on a dark page", () => {
  const html = statusPage({ cluster, mounts: [], jobs: [], models: [], notReady: undefined, nowMs: 0 });
  const palettes = [...html.matchAll(/:root\{([^}]*)\}/g)].map(([, text = ""]) => {
    const colours = [...text.matchAll(/--([a-z]+):(#[0-9a-f]{6})/g)];
    return new Map(colours.map(([, name = "", colour = ""]) => [name, colour]));
  });
  assert.equal(palettes.length, 2);
  const used = new Set([...html.matchAll(/[{;]color:([^;}]+)/g)].map(([, colour]) => colour));
  assert.ok(used.has("var(--link)"));
  for (const colour of used) {
    const name = /^var\(--([a-z]+)\)$/.exec(colour ?? "")?.[1];
    for (const palette of palettes) {
      const ratio = contrast(palette.get(name ?? "") ?? "", palette.get("page") ?? "");
      assert.ok(ratio >= 4.5, `${colour} on ${palette.get("page")}: ${ratio.toFixed(1)}:1`);
    }
  }
});
