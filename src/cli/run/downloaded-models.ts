/** Leases the weights that the engine of a run downloads, and links them into its Hub cache. */

import { randomUUID } from "node:crypto";
import { defined } from "../../base/defined.ts";
import { toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { isModelWeights } from "../../base/models/model-files.ts";
import type { Lease } from "../../client/leases.ts";
import type { FetchedModel, LeaseHost } from "../../gateway/hub/fetched-leases.ts";
import type { Context } from "../core/context.ts";
import { holderHere } from "../core/model-directory.ts";
import { linkFiles, type OwnHubCache, removeSnapshot } from "./hub-cache.ts";

type Parts = {
  readonly context: Context;
  readonly cache: OwnHubCache;
  readonly worker: WorkerId;
  readonly holder: string;
  /** Fires when the engine has exited. */
  readonly signal: AbortSignal;
};

type Download = {
  readonly key: string;
  readonly model: FetchedModel;
  /** Never rejects. */
  acquiring?: Promise<unknown>;
  lease?: Lease | undefined;
};

const call = { timeoutMs: 10_000 };

export class DownloadedModels implements LeaseHost {
  readonly #parts: Parts;
  readonly #downloads = new Map<string, Download>();

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  async acquire(id: string, model: FetchedModel): Promise<void> {
    const { context, signal } = this.#parts;
    signal.throwIfAborted();
    const download = this.#downloads.getOrInsertComputed(id, () => ({ key: randomUUID(), model }));
    const acquiring = this.#leaseAndLink(download, model);
    download.acquiring = acquiring.catch((error: unknown) => {
      const message = `${model.name} is not leased, so the engine downloads a copy: ${toHeadpondError(error).message}`;
      if (!signal.aborted) context.output.note(`headpond: ${message}`);
    });
    return acquiring;
  }

  /** The links stay. Once they lead nowhere, a Hub client asks for their files again. */
  async makeEvictable(id: string): Promise<void> {
    const download = this.#downloads.get(id);
    if (download?.lease === undefined) return;
    const { worker, address } = download.lease;
    const { leases } = this.#parts.context.client();
    await leases.makeEvictable({ worker, key: download.key, ...defined({ address }) }, call);
  }

  async release(id: string): Promise<void> {
    const download = this.#downloads.get(id);
    if (download === undefined) return;
    this.#downloads.delete(id);
    const { model } = download;
    try {
      await removeSnapshot(this.#parts.cache.path, { ...model, kind: "model" });
    } finally {
      await this.#endLease(download);
    }
  }

  /** Resolves when nothing is being loaded or linked. */
  async settled(): Promise<void> {
    await Promise.all(Array.from(this.#downloads.values(), async ({ acquiring }) => acquiring));
  }

  /** An unreachable worker lets the leases expire. */
  async releaseAll(): Promise<void> {
    await Promise.allSettled(Array.from(this.#downloads.values(), (download) => this.#endLease(download)));
  }

  /** The worker may have granted a request that was cancelled, or whose answer was lost. */
  #endLease({ lease, key }: Download): Promise<void> {
    const { context, worker } = this.#parts;
    return lease?.release(call) ?? context.client().leases.release({ worker, key }, call);
  }

  async #leaseAndLink(download: Download, model: FetchedModel): Promise<void> {
    const { context, cache, worker, holder, signal } = this.#parts;
    const { name } = model;
    const onLost = ({ message }: Error): void =>
      context.output.note(`headpond: ${name} may now be evicted: ${message}`);
    const terms = { worker, holder: holderHere(holder), key: download.key, signal, onLost };
    const { commit, directory, lease } = await context.client().acquireModel(model, terms);
    download.lease = lease;
    // The client may be writing the other files at this moment.
    await linkFiles(cache.path, { kind: "model", name, commit, directory }, isModelWeights);
  }
}
