/**
 * Benchmark from `headpond load --path` to a model opened offline by `transformers`. Headpond's overhead is timed from
 * the model becoming READY until the waiting program starts to open it. The opening is compared with a plain copy.
 */

import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { MiB } from "../src/base/units.ts";
import { connect } from "../src/client/connect.ts";
import { clientEnvironment, pythonClient } from "../src/testing/processes/hf-clients.ts";
import { headpondBin, ServerProcess } from "../src/testing/processes/role-process.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round } from "./lib/benchmark.ts";
import { linesUntilEnd, startMaster, startWorker, withDirectory } from "./lib/processes.ts";
import { writeRandomTensors } from "./lib/random-file.ts";

export const filesOpen: Benchmark = {
  name: "files-open",
  description: "time from loading a model until transformers has opened it offline by path",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

const script = fileURLToPath(new URL("lib/open-model.py", import.meta.url));
const transformers = "transformers==5.23.0";
const tensors = 16;

/** What `transformers` wants of a model, beside its weights. */
const documents: Readonly<Record<string, unknown>> = {
  "config.json": { model_type: "bert", hidden_size: 48, num_attention_heads: 4 },
  "tokenizer_config.json": { tokenizer_class: "PreTrainedTokenizerFast", unk_token: "?" },
  "tokenizer.json": {
    version: "1.0",
    added_tokens: [],
    pre_tokenizer: { type: "Whitespace" },
    model: { type: "WordLevel", vocab: { "?": 0, water: 7 }, unk_token: "?" },
  },
};

async function run({ size, only, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const python = await pythonClient("transformers-5.23.0", [transformers]);
  if ("missing" in python) throw new Error(`there is no ${transformers}: ${python.missing}`);
  const weightsBytes = bySize(size, { full: 1024, quick: 256, smoke: 16 }) * MiB;
  const runs = bySize(size, { full: 7, quick: 5, smoke: 1 });
  await mkdir(join(directory, "store"));
  const master = await startMaster(directory);
  const worker = await startWorker(directory, master.address, {}, "w1", process.env, { files: "ready" });
  const client = connect({ masters: [master.address] });
  const opener = await ModelOpener.start(join(python.bin, "python"), directory);
  const spent: Record<string, number[]> = {};
  try {
    await client.mount("/models", `file://${join(directory, "store")}`, { readOnly: true });
    // The first one warms up: worker, engine of the command line, modules that transformers loads when they are needed.
    for (let i = 0; i <= runs; i++) {
      const model = join(directory, `store/acme/falls-${i}`);
      await writeModel(model, weightsBytes);
      const path = `/models/acme/falls-${i}`;
      const beganMs = Date.now();
      const [shown = ""] = await program(process.execPath, headpondBin, "load", path, "--path", ...mastersOf(master));
      const opened = await opener.open(shown);
      const job = (await client.jobs()).find((each) => each.path === path);
      const readyMs = job?.workers[0]?.readyMs;
      if (readyMs === undefined) throw new Error(`nobody knows when ${path} was ready`);
      const copy = join(directory, `copy-${i}`);
      await program("cp", "-r", "--reflink=never", model, copy);
      // Both once more, now that the files and all that opens them are warm.
      const seconds = new Map<string, number>();
      for (const each of i % 2 === 0 ? [shown, copy] : [copy, shown]) {
        const again = await opener.open(each);
        if (again.what !== opened.what) throw new Error(`not the same: ${again.what}, ${opened.what}`);
        seconds.set(each, again.seconds);
      }
      const figures = {
        load_to_open_s: opened.beganMs / 1000 + opened.seconds - beganMs / 1000,
        ready_to_path_s: (opened.beganMs - readyMs) / 1000,
        open_s: seconds.get(shown) ?? Number.NaN,
        copy: seconds.get(copy) ?? Number.NaN,
      };
      note(`run ${i} of ${runs}: ${JSON.stringify(figures)}`);
      if (i === 0) continue;
      for (const [name, value] of Object.entries(figures)) spent[name] = [...(spent[name] ?? []), value];
    }
    const conditions = `${weightsBytes / MiB} MiB of safetensors from a local directory, transformers is running already`;
    const against = median(spent["copy"] ?? []);
    for (const metric of ["load_to_open_s", "ready_to_path_s", "open_s"]) {
      if (only !== undefined && only !== metric) continue;
      const value = median(spent[metric] ?? []);
      const ratio = metric === "open_s" ? { ratio: round(value / against), against: "copy" } : {};
      emit({ system: "headpond", metric, value: round(value), unit: "s", ...ratio, runs, conditions });
    }
  } finally {
    await opener.close();
    await client.close();
    await worker.process.stop();
    await master.process.stop();
  }
}

type Opened = { readonly beganMs: number; readonly seconds: number; readonly what: string };

/** `open-model.py`, which waits for directories. */
class ModelOpener {
  readonly #process: ServerProcess;
  readonly #lines: AsyncIterator<string>;

  private constructor(process: ServerProcess) {
    this.#process = process;
    this.#lines = createInterface({ input: process.stdout })[Symbol.asyncIterator]();
  }

  static async start(python: string, directory: string): Promise<ModelOpener> {
    const environment = { ...process.env, ...clientEnvironment("", join(directory, "home")), HF_HUB_OFFLINE: "1" };
    const running = new ServerProcess("transformers", python, [script], environment, { standardInput: true });
    const opener = new ModelOpener(running);
    await opener.#line();
    return opener;
  }

  async open(directory: string): Promise<Opened> {
    this.#process.child.stdin?.write(`${directory}\n`);
    const { beganMs, seconds, ...what } = JSON.parse(await this.#line()) as { beganMs: number; seconds: number };
    return { beganMs, seconds, what: JSON.stringify(what) };
  }

  close(): Promise<void> {
    return this.#process.stop();
  }

  async #line(): Promise<string> {
    const { value, done } = await this.#lines.next();
    if (done === true) throw new Error(`transformers ended:\n${this.#process.log}`);
    return value;
  }
}

async function writeModel(directory: string, weightsBytes: number): Promise<void> {
  await writeRandomTensors(directory, "model.safetensors", tensors, weightsBytes / tensors);
  for (const [name, content] of Object.entries(documents)) {
    await writeFile(join(directory, name), JSON.stringify(content));
  }
}

function mastersOf({ address }: { readonly address: string }): readonly string[] {
  return ["--masters", address];
}

function program(command: string, ...args: readonly string[]): Promise<string[]> {
  return linesUntilEnd(new ServerProcess(command, command, args));
}
