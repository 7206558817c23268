import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../errors.ts";
import { redactMetrics } from "./metric-redaction.ts";
import { redactError, redactText, type Visibility } from "./redaction.ts";

const visibility: Visibility = { sees: (path) => path.startsWith("/own"), known: ["/sent/my model"] };

test("a message keeps the caller's paths and loses all others", () => {
  for (const [text, expected] of [
    ["/own/a is being renamed to /other/b: wait", "/own/a is being renamed to (hidden path): wait"],
    ['no such path: "/other/my model"', "no such path: (hidden path)"],
    ["/sent/my model/a.bin: no space (/other)", "/sent/my model/a.bin: no space ((hidden path))"],
    ["cannot read s3://bucket/key: status 500", "cannot read s3://: status 500"],
    ["needs `admin` on /, 3 MB/s, see https://hub.test/a", "needs `admin` on /, 3 MB/s, see https://hub.test/a"],
  ] as const) {
    assert.equal(redactText(text, visibility), expected);
  }
});

test("an error keeps its code and harmless details", () => {
  const harmless = new HeadpondError("not-found", "/own/a is missing");
  assert.equal(redactError(harmless, visibility), harmless);
  const error = new HeadpondError("overloaded", "busy", { details: { path: "/other", retryAfterMs: 5 } });
  assert.deepEqual((redactError(error, visibility) as HeadpondError).toJSON(), {
    ...error.toJSON(),
    details: { retryAfterMs: 5 },
  });
});

test("series that differ only in names are merged: counters by sum, gauges by maximum", () => {
  const text = [
    "# TYPE a_total counter",
    'a_total{mount="/one \\"x\\"",way="in"} 1',
    'a_total{mount="/two",way="out"} 5',
    'a_total{mount="/two",way="in"} 2',
    "# TYPE b gauge",
    'b{budget="one"} 0.5',
    'b{budget="two"} 0.9',
    'c{state="live"} 3',
    "",
  ];
  assert.deepEqual(redactMetrics(text.join("\n")).split("\n"), [
    "# TYPE a_total counter",
    'a_total{mount="hidden",way="in"} 3',
    'a_total{mount="hidden",way="out"} 5',
    "# TYPE b gauge",
    'b{budget="hidden"} 0.9',
    'c{state="live"} 3',
    "",
  ]);
});
