import assert from "node:assert/strict";
import { test } from "node:test";
import { DirectWindow } from "./direct-window.ts";

const tickMs = 50;

/** Returns the window after each tick of a load. Rates are in blocks per second. */
function load({ blocks, perConnection, link }: { blocks: number; perConnection: number; link: number }): number[] {
  const window = new DirectWindow(32, 384);
  const sizes: number[] = [];
  for (let left = blocks; left > 0; sizes.push(window.runs)) {
    const arrived = (Math.min(link, window.runs * perConnection) * tickMs) / 1000;
    left -= arrived;
    window.measure(arrived, tickMs, Math.max(0, left - window.runs));
  }
  return sizes;
}

test("a distant store gets as many requests as fill the link, within its first round of blocks", () => {
  const sizes = load({ blocks: 2000, perConnection: 1.2, link: 150 });
  assert.equal(sizes[1000 / tickMs], 128);
  assert.equal(sizes.toSorted((a, b) => a - b)[sizes.length >> 1], 128);
});

test("a store that fills the link gets more requests only for short trials", () => {
  const sizes = load({ blocks: 5000, perConnection: 20, link: 100 });
  assert.equal(Math.max(...sizes), 64);
  assert.ok(sizes.filter((size) => size > 32).length < sizes.length / 10);
});

test("the window stops at its limit, and does not grow for a load that has no blocks left", () => {
  assert.equal(Math.max(...load({ blocks: 5000, perConnection: 1, link: 10_000 })), 384);
  assert.equal(Math.max(...load({ blocks: 40, perConnection: 1, link: 10_000 })), 32);
});
