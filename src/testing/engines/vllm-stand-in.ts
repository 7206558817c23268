/**
 * A program with the faults of vLLM's reloads. It ignores a new configuration, keeps tensors that a version lacks, answers
 * from its prefix cache unless it was paused, and looks healthy after a failed reload until a request kills it.
 * An answer is `CONFIG/VALUES`, with the first byte of each tensor. The value 66 fails a reload, and 67 hangs it.
 */

import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";

type Body = Record<"model" | "lora_name" | "lora_path", string> & {
  readonly max_tokens: number;
  readonly kwargs: { readonly weights_path: string };
};

const option = (name: string) =>
  process.argv.includes(name) ? process.argv[process.argv.indexOf(name) + 1] : undefined;

function directoryOf(name: string): string {
  if (name.startsWith("/")) return name;
  const repository = join(process.env["HF_HUB_CACHE"] ?? "", `models--${name.replace("/", "--")}`);
  return join(repository, "snapshots", readFileSync(join(repository, "refs/main"), "utf8"));
}

function tensorsOf(path: string): Record<string, number | undefined> {
  const file = readFileSync(path);
  const start = 8 + file.readUInt32LE();
  const header = JSON.parse(file.toString("utf8", 8, start)) as Record<string, { data_offsets?: [number] }>;
  return Object.fromEntries(
    Object.entries(header).flatMap(([name, { data_offsets: at }]) =>
      at ? [[name, file[start + at[0]]] as const] : [],
    ),
  );
}

const first = directoryOf(option("serve") ?? "");
const readConfig = () => (JSON.parse(readFileSync(join(first, "config.json"), "utf8")) as { kind: string }).kind;
if (readConfig() === "crashing") process.exit(9);
const weights = tensorsOf(join(first, "model.safetensors"));
const [adapterName, adapterPath] = option("--lora-modules")?.split("=") ?? [];
const adapters = new Map(adapterPath === undefined ? [] : [[adapterName, directoryOf(adapterPath)]]);
const engine = {
  isPaused: false,
  isBroken: false,
  running: 0,
  cached: [] as unknown[],
  aborting: new AbortController(),
};

async function complete({ model, max_tokens }: Body): Promise<string> {
  const adapter = adapters.get(model);
  while (engine.isPaused) await setTimeout(2);
  if (engine.isBroken) process.exit(0);
  if (engine.cached.length === 0) engine.cached = Object.values(weights);
  const prefix = engine.cached;
  engine.running++;
  if (max_tokens > 1000) process.stderr.write("a long request runs\n");
  const isCut = await setTimeout(max_tokens * 5, false, { signal: engine.aborting.signal }).catch(() => true);
  engine.running--;
  const added = adapter === undefined ? [] : Object.values(tensorsOf(join(adapter, "adapter_model.safetensors")));
  return isCut ? "cut" : `${readConfig()}/${[...new Set([...prefix, ...Object.values(weights), ...added])].join("+")}`;
}

const routes: Record<string, (body: Body, query: string) => unknown> = {
  "/health": () => ({ pid: process.pid }),
  "/mirror": () => process.env["HF_ENDPOINT"],
  "/is_paused": () => ({ is_paused: engine.isPaused }),
  "/pause": async (_, query) => {
    engine.isPaused = true;
    if (query !== "mode=wait") engine.aborting.abort();
    while (engine.running > 0) await setTimeout(2);
    Object.assign(engine, { cached: [], aborting: new AbortController() });
  },
  "/resume": () => (engine.isPaused = false),
  "/collective_rpc": async ({ kwargs }) => {
    const values = Object.values(Object.assign(weights, tensorsOf(join(kwargs.weights_path, "model.safetensors"))));
    if (values.includes(67)) await new Promise(() => {});
    engine.isBroken ||= values.includes(66);
    if (engine.isBroken) throw new Error("out of memory");
  },
  "/v1/unload_lora_adapter": ({ lora_name }) => adapters.delete(lora_name),
  "/v1/load_lora_adapter": ({ lora_name, lora_path }) => adapters.set(lora_name, lora_path),
  "/v1/completions": async (body) => ({ choices: [{ text: await complete(body) }] }),
};

if (option("--shutdown-timeout") !== undefined) process.on("SIGTERM", () => {});

createServer((request, response) => {
  const [path = "", query = ""] = request.url?.split("?") ?? [];
  const isRefused = path.endsWith("_adapter") && request.headers.authorization !== `Bearer ${option("--api-key")}`;
  if (isRefused || !(path in routes)) return void response.writeHead(isRefused ? 401 : 404).end();
  text(request)
    .then((body) => routes[path]?.(JSON.parse(body || "{}") as Body, query))
    .then(
      (answer) => response.end(JSON.stringify(answer ?? {})),
      (error: unknown) => response.writeHead(500).end(String(error)),
    );
}).listen(Number(option("--port")), "127.0.0.1");
