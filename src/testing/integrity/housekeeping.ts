/** Edits, copies and damages published versions in their store as teams do, and knows what an engine must then read. */

import { createHash } from "node:crypto";
import { cpSync, mkdirSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { manifestName } from "../../base/models/model-files.ts";
import type { Random } from "../../base/random.ts";
import { BlockChecksums } from "../../io/hash/block-checksums.ts";
import { encodeManifest, manifestBlockBytes } from "../../io/hash/version-manifest.ts";
import { safetensors } from "../fixtures/weight-files.ts";

const shards = ["model-00001-of-00002.safetensors", "model-00002-of-00002.safetensors"];
const unknown = ["labels.csv", "voices.xyz"];
/** The files that the test's engine reads. */
export const engineFiles = [...shards, "config.json", "generation_config.json", ...unknown];

export const actions = {
  housekeeping: ["edit the README", "delete the optimizer", "add results", "re-encrypt", "upload again"],
  change: [
    "edit a digit",
    "edit the configuration",
    "edit an unknown file",
    "copy",
    "fine-tune",
    "publish",
    "garble copies",
  ],
  damage: ["delete a shard", "truncate a shard", "flip a bit", "stop a sync", "swap the shards"],
} as const;
export type Action = (typeof actions)[keyof typeof actions][number];

export function sha256Of(parts: readonly Uint8Array[]): string {
  return parts.reduce((hash, part) => hash.update(part), createHash("sha256")).digest("hex");
}

/** One model in a directory. Each file is replaced atomically, as in a bucket. */
export class KeptModel {
  readonly #directory: string;
  readonly #random: Random;
  #number = 0;
  #edits = 0;
  /** Whether the newest version's manifest has its weights. Otherwise nothing can reveal a flipped bit or misplaced shards. */
  hasOwnManifest = false;
  /** Undoes the last damage, or finishes the sync. */
  repair: () => void = () => {};

  constructor(directory: string, random: Random) {
    this.#directory = directory;
    this.#random = random;
  }

  get newest(): string {
    return `v${this.#number}`;
  }

  /** Of `engineFiles` in the newest version. */
  get digest(): string {
    return sha256Of(engineFiles.map((name) => this.#read(name)));
  }

  /** Returns the file that it has damaged, if any. */
  apply(action: Exclude<Action, "garble copies">): string | undefined {
    const edit = ++this.#edits;
    const shard = this.#random.pick(shards);
    const damage = (change: (bytes: Buffer) => Buffer | undefined): string => {
      const original = this.#read(shard);
      this.#write(shard, change(Buffer.from(original)));
      this.repair = () => this.#write(shard, original);
      return shard;
    };
    switch (action) {
      case "edit the README":
        return this.#write("README.md", this.#random.pick([`# Chat ${edit % 10}`, `# Chat, edit ${edit}`]));
      case "delete the optimizer":
        return this.#write("optimizer.pt", undefined);
      case "add results":
        return this.#write(`eval_results_${edit}.json`, "{}");
      case "edit a digit":
        return this.#write("generation_config.json", `{"top_k":${1000 + edit}}`);
      case "edit the configuration":
        return this.#write("config.json", JSON.stringify({ note: "x".repeat(edit) }));
      case "edit an unknown file":
        return this.#write(this.#random.pick(unknown), `${1000 + edit}`);
      case "stop a sync": {
        const weights = this.#newWeights();
        damage(() => new Map(weights).get(shard));
        const finish = (): void => {
          for (const [name, bytes] of weights) if (name !== shard) this.#write(name, bytes);
          this.hasOwnManifest = false;
        };
        this.repair = this.#random.pick([this.repair, finish]);
        return shard;
      }
      case "swap the shards":
        this.repair = () => {
          const swapped = shards.map((name) => this.#read(name));
          for (const name of shards) this.#write(name, swapped.pop());
        };
        this.repair();
        return shard;
      case "re-encrypt":
      case "upload again":
        for (const name of action === "re-encrypt" ? readdirSync(this.#path("")) : [shard])
          this.#write(name, this.#read(name));
        return undefined;
      case "copy":
      case "fine-tune":
      case "publish":
        return this.#addVersion(action);
      case "delete a shard":
        return damage(() => undefined);
      case "truncate a shard":
        return damage((bytes) => bytes.subarray(0, this.#random.pick([1000, bytes.length - 1])));
      case "flip a bit":
        return damage((bytes) =>
          bytes.fill(
            0,
            ...this.#random.pick<[number, number]>([
              [999, 1000],
              [bytes.length - 1, bytes.length],
            ]),
          ),
        );
      default:
        return action satisfies never;
    }
  }

  /** Has `publish` make the next version of the newest one's files. */
  async republish(publish: (directory: string, version: string) => Promise<unknown>): Promise<void> {
    await publish(this.#path(""), `v${this.#number + 1}`);
    this.#number++;
    this.hasOwnManifest = true;
  }

  #newWeights() {
    return shards.map(
      (name, i) => [name, safetensors([manifestBlockBytes + 5000], 1 + ((2 * this.#edits + i) % 250))] as const,
    );
  }

  #addVersion(kind: "copy" | "fine-tune" | "publish"): undefined {
    const staged = `${this.#directory}.staged`;
    const weights = this.#newWeights();
    const texts = {
      "config.json": "{}",
      "generation_config.json": '{"top_k":1000}',
      ...Object.fromEntries(unknown.map((name) => [name, "1000"])),
      "README.md": "# Chat x",
      "optimizer.pt": "state",
    };
    const files = [...weights, ...Object.entries(texts).map(([name, text]) => [name, Buffer.from(text)] as const)];
    if (kind === "publish") mkdirSync(staged, { recursive: true });
    else cpSync(this.#path(""), staged, { recursive: true, filter: (path) => !path.endsWith("optimizer.pt") });
    const written = { copy: [], "fine-tune": weights, publish: [...files, [manifestName, manifestOf(files)] as const] }[
      kind
    ];
    for (const [name, bytes] of written) writeFileSync(join(staged, name), bytes);
    if (kind !== "copy") this.hasOwnManifest = kind === "publish";
    this.#number++;
    mkdirSync(this.#directory, { recursive: true });
    renameSync(staged, this.#path(""));
  }

  #write(name: string, content: string | Uint8Array | undefined): undefined {
    if (content === undefined) rmSync(this.#path(name), { force: true });
    else {
      writeFileSync(`${this.#directory}.new`, content);
      renameSync(`${this.#directory}.new`, this.#path(name));
    }
  }

  #read(name: string): Buffer {
    return readFileSync(this.#path(name));
  }

  #path(name: string): string {
    return join(this.#directory, this.newest, name);
  }
}

export function manifestOf(files: readonly (readonly [name: string, bytes: Uint8Array])[]): Uint8Array {
  return encodeManifest(
    files.map(([name, bytes]) => {
      const blocks = new BlockChecksums(manifestBlockBytes);
      blocks.add(bytes);
      return { name, sizeBytes: bytes.length, sha256: sha256Of([bytes]), checksums: blocks.bytes() };
    }),
  );
}
