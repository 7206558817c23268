import assert from "node:assert/strict";
import { test } from "node:test";
import { engineEnvironment, hubModeOf } from "./engine-environment.ts";

const hub = { cache: "/cache", endpoint: "http://127.0.0.1:1/secret", kernelsCache: "/image" };

test("an engine is offline only if the user says so, and reaches the Hub itself only with HF_HUB_OFFLINE=0", () => {
  const given = [{}, { HF_HUB_OFFLINE: "True" }, { TRANSFORMERS_OFFLINE: "1" }, { HF_HUB_OFFLINE: "0" }];
  assert.deepEqual(given.map(hubModeOf), ["mirror", "offline", "offline", "open"]);
});

test("the mirror replaces the user's endpoint and bypasses a proxy, but the user's cache of kernels stays", () => {
  const given = { HF_ENDPOINT: "http://other", http_proxy: "http://proxy", NO_PROXY: ".corp", KERNELS_CACHE: "/own" };
  const { HF_ENDPOINT, NO_PROXY, no_proxy, KERNELS_CACHE, HF_HUB_OFFLINE } = engineEnvironment(hub, given);
  assert.deepEqual(
    [HF_ENDPOINT, NO_PROXY, no_proxy, KERNELS_CACHE, HF_HUB_OFFLINE],
    [hub.endpoint, ".corp,127.0.0.1", ".corp,127.0.0.1", "/own", undefined],
  );
  assert.equal(engineEnvironment(hub, { ...given, NO_PROXY: "*" })["NO_PROXY"], "*");
  assert.equal(engineEnvironment(hub, {})["KERNELS_CACHE"], "/image");
});
