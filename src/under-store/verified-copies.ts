/**
 * Requires evidence for a copy that a store makes itself, because some stores confirm copies with wrong bytes. A sample
 * of every part is read back, which finds a garbled or misplaced part. Only the store's checksum finds a single wrong
 * bit, but an equal one may have been taken over from the source.
 */

import { present } from "../base/assert.ts";
import { BoundedMap } from "../base/bounded-map.ts";
import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import { MiB } from "../base/units.ts";
import { copyReceipt, sampleParts } from "../io/hash/copy-samples.ts";
import { type CopySource, maybePublished, type ObjectStaging, replacedSince } from "./staging.ts";
import type { ObjectInfo, UnderStore } from "./under-store.ts";

type Checksums = Pick<ObjectInfo, "etag" | "digest">;
type Signal = AbortSignal | undefined;

/** S3's MD5 of an object or of its parts. Other etags may be times, and some gateways give zeros for every object. */
const contentEtag = /^"(?!0{32})[0-9a-f]{32}(?:-\d+)?"$/;
/** Below this size, equal checksums suffice, because samples would multiply the requests of a rename. */
const alwaysSampledBytesMin = MiB;
const garbledMax = 10_000;

/** For two objects of one size. Undefined if only their bytes can tell. */
export function compareChecksums(a: Checksums, b: Checksums): boolean | undefined {
  if (a.digest !== undefined && a.digest.algorithm === b.digest?.algorithm) return a.digest.value === b.digest.value;
  return a.etag === b.etag && contentEtag.test(a.etag) ? true : undefined;
}

/** For a copy that exists beside its source. */
export async function isFaithfulCopy(
  store: Pick<UnderStore, "read">,
  source: ObjectInfo,
  copy: ObjectInfo,
  signal: Signal,
): Promise<boolean> {
  if (source.sizeBytes !== copy.sizeBytes) return false;
  const partCount = Number(/-(\d{1,5})"$/.exec(copy.etag)?.[1] ?? 1);
  const sample = (object: ObjectInfo) => digestOfSamples(store, object, partCount, signal);
  const isEqual = compareChecksums(source, copy);
  if (isEqual === false || (isEqual && source.sizeBytes < alwaysSampledBytesMin)) return isEqual;
  return (await sample(source)) === (await sample(copy));
}

/** Staged parts cannot be read, so a staged copy is checked as a part of publishing it, before its write commits. */
export class VerifiedCopies {
  /** Since this process started. */
  garbledCount = 0;
  /** The next write of such a key is an upload. */
  readonly #garbled = new BoundedMap<string, true>({ entriesMax: garbledMax });

  /** As `ObjectStaging.stageCopy`. Throws `unsupported` if the file must be uploaded. */
  async stage(store: UnderStore, key: string, handle: string, source: CopySource, signal: Signal) {
    if (store.staging?.stageCopy === undefined || this.#garbled.has(`${store.uri} ${key}`))
      throw new HeadpondError("unsupported", `${store.uri} cannot copy ${source.key} to ${key}`);
    const { sizeBytes, receipt, partCount = 1 } = await store.staging.stageCopy(key, handle, source, { signal });
    const checksum = await checksumOf(store, source, signal);
    const samples = await digestOfSamples(store, source, partCount, signal);
    return { sizeBytes, receipt: `copy ${partCount} ${samples} ${checksum ?? "none"} ${receipt}` };
  }

  /** As `ObjectStaging.publish`, also for uploads. Removes a wrong copy, and throws `corrupt`. */
  async publish(store: UnderStore, ...[key, handle, options]: Parameters<ObjectStaging["publish"]>) {
    const { signal } = options;
    const [, partCount, samples, expected = "", receipt = options.receipt] = copyReceipt.exec(options.receipt) ?? [];
    const staging = present(store.staging, "the store of a staged write has staging");
    const published = await staging.publish(key, handle, { ...options, receipt });
    if (samples === undefined) return published;
    const copy = { ...published, key };
    const matches = async (): Promise<boolean> => {
      const checksum = expected === "none" ? undefined : await checksumOf(store, copy, signal);
      if (checksum?.split(":")[0] === expected.split(":")[0] && checksum !== expected) return false;
      return (await digestOfSamples(store, copy, Number(partCount), signal)) === samples;
    };
    try {
      // The first difference may have arisen in transfer.
      if ((await matches()) || (await matches())) return published;
      this.garbledCount++;
      this.#garbled.set(`${store.uri} ${key}`, true);
      await store.remove(key, { ifEtag: copy.etag, signal });
    } catch (error) {
      if (isHeadpondError(error, "not-found", "version-mismatch")) throw replacedSince(key);
      if (!isHeadpondError(error) || error.retryable || signal?.aborted) throw maybePublished(key, error);
      const message = `${key} in ${store.uri} is a wrong or unreadable copy (${error.message}): remove it, and publish with --upload-all`;
      throw new HeadpondError("corrupt", message, { cause: error, outcome: "unknown" });
    }
    throw new HeadpondError("corrupt", `the copy that ${store.uri} made had other bytes than its source`);
  }
}

export async function readObjectRange(
  store: Pick<UnderStore, "read">,
  { key, etag }: CopySource,
  range: { readonly position: number; readonly length: number; readonly signal: Signal },
): Promise<Buffer> {
  const chunks: Buffer[] = [];
  await store.read(key, { ...range, etag, onChunk: (chunk) => void chunks.push(Buffer.from(chunk)) });
  return Buffer.concat(chunks);
}

async function checksumOf(store: UnderStore, { key, etag }: CopySource, signal: Signal): Promise<string | undefined> {
  const found = await store.head(key, { signal });
  const digest = found?.kind === "file" && found.info.etag === etag ? found.info.digest : undefined;
  return digest && `${digest.algorithm}:${digest.value}`;
}

function digestOfSamples(store: Pick<UnderStore, "read">, object: CopySource, partCount: number, signal: Signal) {
  const read = (position: number, length: number) => readObjectRange(store, object, { position, length, signal });
  return sampleParts({ sizeBytes: object.sizeBytes, read }, partCount);
}
