/** Keeps the indexes of layers in the journaled settings, so that no leader reads a layer again (docs/formats/layers.md). */

import type { ArchiveEntry } from "../../base/blobs.ts";
import { Mutex } from "../../base/mutex.ts";
import { KiB, MiB } from "../../base/units.ts";
import { deflate, inflate } from "../../io/deflate.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Proposer } from "../state/proposer.ts";

/** Beyond either, the oldest are deleted. Listed files and retained commits do not need their index. */
const storedIndexLimits = { countMax: 20_000, bytesMax: 64 * MiB };

const headPrefix = "layer-index/";
const partBytes = 512 * KiB;
const inflatedBytesMax = 256 * MiB;

type Head = { readonly format: number; readonly storedMs: number; readonly bytes: number };
type Dependencies = {
  readonly namespace: Pick<Namespace, "documents">;
  readonly proposer: Pick<Proposer, "propose" | "nowMs">;
};

export class IndexStore {
  readonly #deps: Dependencies;
  readonly #limits: typeof storedIndexLimits;
  readonly #writing = new Mutex();

  constructor(dependencies: Dependencies, limits = storedIndexLimits) {
    this.#deps = dependencies;
    this.#limits = limits;
  }

  has(key: string): boolean {
    return this.#text(key) !== undefined;
  }

  get(key: string): ArchiveEntry[] | undefined {
    const text = this.#text(key);
    return text === undefined
      ? undefined
      : (JSON.parse(Buffer.from(inflate(Buffer.from(text, "base64"), inflatedBytesMax)).toString()) as ArchiveEntry[]);
  }

  /** The head is written first and deleted last, so that an interrupted change leaves no part without one. */
  set(key: string, entries: readonly ArchiveEntry[]): Promise<void> {
    const text = Buffer.from(deflate(Buffer.from(JSON.stringify(entries)))).toString("base64");
    return this.#writing.run(async () => {
      await this.#delete(key);
      await this.#makeSpace(text.length);
      const head: Head = { format: 1, storedMs: this.#deps.proposer.nowMs(), bytes: text.length };
      await this.#put(headPrefix + key, JSON.stringify(head));
      for (const [i, part] of partsOf(key, head).entries())
        await this.#put(part, text.slice(i * partBytes, (i + 1) * partBytes));
    });
  }

  #head(key: string): Head | undefined {
    const value = this.#deps.namespace.documents.setting(headPrefix + key);
    return value === undefined ? undefined : (JSON.parse(value) as Head);
  }

  #text(key: string): string | undefined {
    const head = this.#head(key);
    if (head?.format !== 1) return undefined;
    const text = partsOf(key, head)
      .map((part) => this.#deps.namespace.documents.setting(part))
      .join("");
    return text.length === head.bytes ? text : undefined;
  }

  async #makeSpace(neededBytes: number): Promise<void> {
    const { countMax, bytesMax } = this.#limits;
    const heads = this.#deps.namespace.documents
      .settings(headPrefix, countMax)
      .map(({ key, value }) => ({ key: key.slice(headPrefix.length), head: JSON.parse(value) as Head }))
      .sort((a, b) => b.head.storedMs - a.head.storedMs);
    let bytes = neededBytes;
    for (const [newer, { key, head }] of heads.entries()) {
      bytes += head.bytes;
      if (bytes > bytesMax || newer + 1 >= countMax) await this.#delete(key);
    }
  }

  async #delete(key: string): Promise<void> {
    const head = this.#head(key);
    if (head !== undefined) for (const name of [...partsOf(key, head), headPrefix + key]) await this.#put(name, null);
  }

  async #put(key: string, value: string | null): Promise<void> {
    const { proposer } = this.#deps;
    await proposer.propose({ kind: "set-setting", key, value, timeMs: proposer.nowMs() });
  }
}

function partsOf(key: string, { bytes }: Head): string[] {
  return Array.from({ length: Math.ceil(bytes / partBytes) }, (_, i) => `layer-entries/${key}/${i}`);
}
