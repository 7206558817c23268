/** The leader's part of publishing unchanged weights: identifies stored objects, and has their store copy them. */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { parsePath } from "../../base/path.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Leadership } from "../leader/leadership.ts";
import { formatDigest, provenSha256 } from "../models/content-evidence.ts";
import type { UnchangedWeights } from "../models/unchanged-weights.ts";
import type { SharedContents } from "../sharing/shared-contents.ts";
import type { UnderStores } from "../state/under-stores.ts";

type Describe = MasterMethods["storedObject"];
type Copy = MasterMethods["copyWrite"];
type Dependencies = {
  readonly leadership: Pick<Leadership, "namespace" | "mountById">;
  readonly stores: Pick<UnderStores, "of" | "copies">;
  readonly unchanged: Pick<UnchangedWeights, "evidenceOf">;
};

export class StoreCopies {
  /** Since this master started. */
  copiedBytes = 0;
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  get garbledCount(): number {
    return this.#deps.stores.copies.garbledCount;
  }

  async describe({ path }: RequestOf<Describe>, { signal }: RequestContext): Promise<ReplyOf<Describe>> {
    const { file, store } = await this.#open(path);
    const found = await store.head(file.key, { signal });
    if (found?.kind !== "file" || found.info.etag !== file.etag)
      throw new HeadpondError("version-mismatch", `${path} has changed in ${store.uri}`);
    const { digest } = found.info;
    const sha256 = provenSha256(await this.#deps.unchanged.evidenceOf({ ...defined({ digest }), ...file }));
    return { etag: file.etag, ...defined({ sha256, storeDigest: digest && formatDigest(digest) }) };
  }

  async copy({ id, path, from, etag }: RequestOf<Copy>, { signal }: RequestContext): Promise<ReplyOf<Copy>> {
    const write = this.#deps.leadership.namespace.stagedWrite(id);
    // Access control has checked the path, so the id must belong to it.
    if (write?.path !== parsePath(path) || write.state !== "open")
      throw new HeadpondError("not-found", `${path} has no open write ${id}: write it again`);
    const { file, store } = await this.#open(from);
    if (file.etag !== etag) throw new HeadpondError("version-mismatch", `${from} is ${file.etag}, not ${etag}`);
    if (file.mountId !== write.mountId || write.handle === undefined)
      throw new HeadpondError("unsupported", `${store.uri} cannot copy ${from} to ${path}`);
    const staged = await this.#deps.stores.copies.stage(store, write.key, write.handle, file, signal);
    this.copiedBytes += staged.sizeBytes;
    return staged;
  }

  async #open(path: string) {
    const { leadership, stores } = this.#deps;
    const { namespace } = leadership;
    const file = namespace.describeStatus(namespace.stat(parsePath(path)));
    const mount = file && leadership.mountById(file.mountId);
    const store = mount === undefined || isWorkerStorage(mount) ? undefined : await stores.of(mount);
    if (file === undefined || store?.traits.writable !== true)
      throw new HeadpondError("unsupported", `${path} is not a file in a writable under store`);
    return { file, store };
  }
}

export function addReuseMetrics(
  metrics: Metrics,
  copies: Pick<StoreCopies, "copiedBytes" | "garbledCount">,
  contents: Pick<SharedContents, "sharedCount">,
): void {
  metrics.total(
    "headpond_master_store_copies_garbled_total",
    "Copies for `publish` or an archive to which the under store gave wrong bytes",
    () => copies.garbledCount,
  );
  metrics.total(
    "headpond_master_store_copied_bytes_total",
    "Bytes of unchanged files that under stores have copied for `publish`",
    () => copies.copiedBytes,
  );
  metrics.total(
    "headpond_master_files_deduplicated_total",
    "Files that the leader has found to be cached already, in another version or repository",
    () => contents.sharedCount,
  );
}
