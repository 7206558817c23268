import assert from "node:assert/strict";
import { test } from "node:test";
import { readVllmCommand, sharesByName, withoutAdapters } from "./vllm-command.ts";

const development = { VLLM_SERVER_DEV_MODE: "1" };
const read = (options: string, config = {}) =>
  readVllmCommand(`vllm serve a/b ${options}`.split(" "), config, development);

test("other engines, engines that span nodes, and vLLM without its development mode are refused", () => {
  assert.throws(() => readVllmCommand(["sglang", "serve"], {}, development), /only with `vllm serve`/);
  assert.throws(() => readVllmCommand(["vllm", "serve"], {}, { VLLM_SERVER_DEV_MODE: "0" }), /VLLM_SERVER_DEV_MODE=1/);
  for (const options of ["--nnodes=2", "--headless", "-dp 4 -dpl 2", "--distributed_executor_backend ray"])
    assert.throws(() => read(options), /spans nodes/, options);
  assert.throws(() => read("", { nnodes: 2 }), /spans nodes/);
  assert.equal(read("--nnodes 1 -tp 8 -dp 2 -dpl 2 -asc 1", { headless: false }).obstacle, undefined);
});

test("the address comes from the command line, and then from the configuration file", () => {
  const reached = (...given: Parameters<typeof read>) => [read(...given).address, read(...given).isExposed];
  assert.deepEqual(reached(""), [{ host: "127.0.0.1", port: 8000 }, true]);
  assert.deepEqual(reached("--port=1", { port: 2, host: "::1" }), [{ host: "::1", port: 1 }, false]);
  assert.deepEqual(reached("--uds /run/v"), [{ socketPath: "/run/v" }, false]);
});

test("quantization, expert balancing, other loaders and several API servers need restarts", () => {
  for (const options of ["-q fp8", "--enable_eplb", "--load-format runai_streamer", "-dp 2", "--api-server-count 2"])
    assert.ok(read(options).obstacle, options);
});

test("only caches and loaders outside the engine know a model by its name", () => {
  const connector = (name: string) => `--kv-transfer-config {"kv_connector":"${name}"}`;
  const sharing = [connector("NixlConnector"), "--kv-offloading-backend lmcache", "--load-format modelexpress"];
  const all = [...sharing, connector("OffloadingConnector"), "--load-format auto", "-tp 2"];
  assert.deepEqual(
    all.filter((options) => sharesByName(`vllm serve a/b ${options}`.split(" "), {})),
    sharing,
  );
  assert.ok(sharesByName(["vllm", "serve", "a/b"], { "kv-transfer-config": { kv_connector: "LMCacheConnectorV1" } }));
});

test("all API keys are found", () => {
  assert.deepEqual(read("--api-key a b --port 1").apiKeys, ["a", "b"]);
  assert.deepEqual(read("", { api_key: ["a", "b"] }).apiKeys, ["a", "b"]);
  assert.deepEqual(read("--api-key=a=", { api_key: "b" }).apiKeys, ["a="]);
  assert.deepEqual(read("").apiKeys, []);
});

test("adapters are read in both forms", () => {
  assert.deepEqual(read('--lora-modules x=a/x@prod {"name":"y","path":"a/y@prod"} --port 1').adapters, [
    { name: "x", path: "a/x@prod" },
    { name: "y", path: "a/y@prod" },
  ]);
});

test("a KV cache that would outlive a version is refused", () => {
  const lasting = [
    '--kv-transfer-config {"kv_connector":"LMCacheConnectorV1"}',
    "--kv-transfer-config.kv_connector=NixlConnector",
    "--kv-offloading-size 8 --kv-offloading-backend lmcache",
    '--kv-transfer-config {"kv_connector":"OffloadingConnector","kv_connector_extra_config":{"spec_name":"TieringOffloadingSpec"}}',
    "--kv-offloading-size 8 --kv-transfer-config.kv_connector_extra_config.spec_name TieringOffloadingSpec",
  ];
  for (const options of lasting) assert.throws(() => read(options), /KV cache/, options);
  assert.throws(() => read("", { kv_transfer_config: { kv_connector: "FlexKVConnectorV1" } }), /FlexKV/);
  for (const options of ["--kv-offloading-size 8", '--kv-transfer-config {"kv_connector":"OffloadingConnector"}'])
    assert.equal(read(options).obstacle, undefined);
});

test("a load format that takes another process's weights is refused, and one that reads files restarts", () => {
  for (const format of ["ipc_cache", "model_share", "ModelExpress"])
    assert.throws(() => read(`--load-format ${format}`), /from another process/, format);
  assert.match(read("--load-format runai_streamer").obstacle ?? "", /cannot reload/);
});

test("followed adapters are left out of the command, and fixed ones stay", () => {
  const without = (line: string): string => withoutAdapters(line.split(" "), ["a"]).join(" ");
  assert.equal(without('serve m --lora-modules {"name":"a"} b=y --port 1'), "serve m --port 1 --lora-modules b=y");
  assert.equal(without("serve --lora_modules=a=x m"), "serve m");
  assert.equal(without("serve m --lora-modules overridden=y --lora-modules a=x"), "serve m");
});
