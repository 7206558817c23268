/**
 * The client's part of the write protocol (docs/internals/writes.md): begin a write at the leader, stage the body
 * through a worker, commit. Only the commit makes the content visible, so every error before it is definite. If the
 * commit's outcome cannot be determined, the error has `outcome: "unknown"`.
 *
 * Falls back to direct-write.ts where the cluster or the under store cannot stage writes.
 */

import type { WorkerAddress } from "../base/cluster.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../base/errors.ts";
import { ProgressDeadline } from "../base/progress-deadline.ts";
import { MiB } from "../base/units.ts";
import type { Timer } from "../io/clock.ts";
import type { Sampled } from "../io/hash/copy-samples.ts";
import { type MasterMethods, masterService } from "../rpc/master-service.ts";
import type { ReplyOf } from "../rpc/method.ts";
import type { WrittenObject } from "./data-port.ts";
import { writeDirectly } from "./direct-write.ts";
import {
  asUnwritten,
  callOptions,
  cleanupCall,
  metadataToCommit,
  WorkerFailures,
  type WriteBody,
  type WriteOptions,
  type WriterParts,
  WriteSource,
  type WrittenFile,
} from "./write-request.ts";

const { methods } = masterService;
const renewalsPerLease = 5;
/** A store may need minutes to assemble or copy an object of more than this size. */
const slowCommitBytesMin = 4 * MiB;

type Begun = ReplyOf<MasterMethods["beginWrite"]>;

export async function writeFile(
  parts: WriterParts,
  path: string,
  body: WriteBody,
  options: WriteOptions,
): Promise<WrittenFile> {
  const source = new WriteSource(path, body, options.sizeBytes);
  await source.prepare().catch((error: unknown) => Promise.reject(toHeadpondError(error)));
  const written = await writeStaged(parts, path, source, options);
  if (written !== undefined) return written;
  // A direct write would list and lock the path for as long as a program keeps the file open.
  if (options.bodyFile !== undefined && source.sizeBytes === undefined)
    throw new HeadpondError("unsupported", `${path}: a file that is still growing can only be written in stages`);
  await options.beforeCommit?.();
  return writeDirectly(parts, path, source, options);
}

/** A file of the target's mount, whose content the caller knows. `timeoutMs` limits the store's work. */
export type CopiedFile = {
  readonly from: string;
  readonly etag: string;
  readonly sha256: string;
  readonly timeoutMs: number;
  /** The bytes that it should have. */
  readonly expected: Sampled;
};

/** Writes a file without sending it. Throws `unsupported` if the masters or the store cannot copy. */
export async function copyInStore(
  parts: WriterParts,
  path: string,
  { from, etag, sha256, timeoutMs, expected }: CopiedFile,
  options: WriteOptions,
): Promise<WrittenFile> {
  const write = await StagedWrite.begin(parts, path, undefined, options);
  if (write === undefined) throw new HeadpondError("unsupported", `${path}: its store cannot stage a copy`);
  try {
    const request = { path, id: write.begun.id, from, etag };
    const staged = await parts.masters.call(methods.copyWrite, request, {
      ...callOptions(options),
      timeoutMs,
      isLong: true,
      readOnly: true,
    });
    // Hashing has a top-level await, which would keep `require` from loading the SDK.
    const { copyReceipt, sampleParts } = await import("../io/hash/copy-samples.ts");
    // The masters compare the copy only with its source.
    const [, partCount, samples] = copyReceipt.exec(staged.receipt) ?? [];
    if (samples !== undefined && samples !== (await sampleParts(expected, Number(partCount))))
      throw new HeadpondError("corrupt", `the store returns other bytes for ${from} than were published: restore it`);
    // The store gives the etag and the time when it publishes the object.
    return await write.commit({ ...staged, etag: "", modifiedMs: 0, digest: { algorithm: "sha256", value: sha256 } });
  } finally {
    await write.end(undefined);
  }
}

/** Undefined: staged writes are not available, and the body is unread. */
async function writeStaged(
  parts: WriterParts,
  path: string,
  source: WriteSource,
  options: WriteOptions,
): Promise<WrittenFile | undefined> {
  const failures = new WorkerFailures(path, parts.health);
  let workers: WorkerAddress[] | undefined;
  // Each worker gets a write of its own, so that the remains of a failed attempt cannot mix with the next.
  do {
    const write = await StagedWrite.begin(parts, path, source.sizeBytes, options);
    if (write === undefined) return undefined;
    let failure: HeadpondError | undefined;
    try {
      workers ??= [...(await parts.workers(write.begun.id, write.begun.workersWithSpace ?? [], options.signal))];
      const worker = workers.shift();
      if (worker === undefined) {
        failure = failures.final();
        break;
      }
      const staged = await write.stage(worker, source).catch((thrown: unknown) => {
        const error = asUnwritten(path, toHeadpondError(thrown));
        failure = error;
        failures.note(worker.id, error, source);
      });
      if (staged !== undefined) return await write.commit(staged);
    } finally {
      await write.end(failure);
    }
  } while (workers.length > 0);
  throw failures.final();
}

/** One write, from `beginWrite` to its commit or abort. Renews its lease meanwhile. */
class StagedWrite {
  readonly begun: Begun;
  readonly #parts: WriterParts;
  readonly #path: string;
  readonly #options: WriteOptions;
  /** Fires when the leader has aborted the write. */
  readonly #expired = new AbortController();
  #renewal: Timer | undefined;
  #isCommitted = false;
  #mayBeCommitted = false;
  /** Set during a commit that may take long. The leader reports its progress with each renewal. */
  #commitDeadline: ProgressDeadline | undefined;

  private constructor(parts: WriterParts, path: string, options: WriteOptions, begun: Begun) {
    this.begun = begun;
    this.#parts = parts;
    this.#path = path;
    this.#options = options;
    this.#renewLater();
  }

  /** Undefined: the masters refuse staged writes, or do not know them. */
  static async begin(
    parts: WriterParts,
    path: string,
    sizeBytes: number | undefined,
    options: WriteOptions,
  ): Promise<StagedWrite | undefined> {
    // The first attempt of a repeated request may itself have made the conditions false.
    const { recursive } = options;
    const target = targetOf(path, options.requestId === undefined ? options : { recursive: recursive ?? true });
    const request = { ...target, ...(sizeBytes === undefined ? {} : { sizeBytes }) };
    try {
      // `readOnly`: a write that is begun and never committed changes nothing.
      const begun = await parts.masters.call(methods.beginWrite, request, { ...callOptions(options), readOnly: true });
      return new StagedWrite(parts, path, options, begun);
    } catch (error) {
      if (isHeadpondError(error, "unsupported")) return undefined;
      throw error;
    }
  }

  stage(worker: WorkerAddress, source: WriteSource): Promise<WrittenObject> {
    const { id, mountId, key, handle, ticket } = this.begun;
    const signals = [this.#expired.signal, this.#options.signal].filter((signal) => signal !== undefined);
    return this.#parts.dataPort.put({
      address: worker.data,
      mountId,
      key,
      handle,
      ticket,
      file: id,
      ifAbsent: false,
      body: source.chunks(),
      sizeBytes: source.sizeBytes,
      bodyFile: this.#options.bodyFile,
      localFile: this.#options.localFile && source.counting(this.#options.localFile),
      cache: this.#options.cache,
      signal: AbortSignal.any(signals),
    });
  }

  async commit({ sizeBytes, etag, modifiedMs, digest, receipt }: WrittenObject): Promise<WrittenFile> {
    const options = this.#options;
    const { requestId } = options;
    await options.beforeCommit?.();
    const request = {
      ...targetOf(this.#path, options),
      id: this.begun.id,
      sizeBytes,
      etag,
      modifiedMs,
      sha256: digest?.value ?? "",
      metadata: metadataToCommit(options),
      ...(options.team === undefined ? {} : { team: options.team }),
      ...(receipt === undefined ? {} : { receipt }),
      ...(requestId === undefined ? {} : { requestId: `${requestId}/commit` }),
    };
    const { session, clock } = this.#parts;
    const mayBeSlow =
      this.begun.handle !== undefined && sizeBytes > slowCommitBytesMin && options.timeoutMs === undefined;
    if (mayBeSlow) this.#commitDeadline = new ProgressDeadline(clock.monotonicMs());
    this.#mayBeCommitted = true;
    const file = await session
      .change(methods.commitWrite, request, { ...callOptions(options), deadline: this.#commitDeadline })
      .catch((error: unknown) => {
        if (isHeadpondError(error) && error.outcome === "none") this.#mayBeCommitted = false;
        throw error;
      });
    // With a request id, the result may be that of an earlier write, and this one is still open.
    this.#isCommitted = requestId === undefined;
    return file;
  }

  /** Aborts the write unless it is committed. Never rejects. */
  async end(error: HeadpondError | undefined): Promise<void> {
    const { masters, logger } = this.#parts;
    this.#renewal?.clear();
    if (this.#isCommitted) return;
    const write = { path: this.#path, id: this.begun.id };
    const cause =
      error?.retryable === true ? { failure: { code: error.code, message: error.message.slice(0, 500) } } : {};
    const { handle } = this.begun;
    const unused = handle === undefined || this.#mayBeCommitted ? {} : { handle };
    await masters
      .call(methods.abortWrite, { ...write, ...cause, ...unused }, cleanupCall)
      .catch((thrown: unknown) =>
        logger.debug("failed to abort a write; its lease will expire", { ...write, error: thrown }),
      );
  }

  #renewLater(): void {
    const { masters, clock, logger } = this.#parts;
    const write = { path: this.#path, id: this.begun.id };
    const intervalMs = this.begun.leaseMs / renewalsPerLease;
    this.#renewal = clock.timer(intervalMs, () => {
      this.#renewLater();
      masters.call(methods.renewWrite, write, { timeoutMs: intervalMs, readOnly: true }).then(
        ({ isOpen, isPublishing }) => {
          if (isPublishing === true) this.#commitDeadline?.progressed(clock.monotonicMs());
          const message = `${write.path} was not written: the leader aborted the write: write it again`;
          if (!isOpen) this.#expired.abort(new HeadpondError("timeout", message));
        },
        (error: unknown) => logger.debug("failed to renew the lease of a write", { ...write, error }),
      );
    });
  }
}

function targetOf(path: string, { recursive = true, within, exclusive, ifEtag }: WriteOptions) {
  return {
    path,
    recursive,
    ...(within === undefined ? {} : { within }),
    ...(exclusive === true ? { exclusive } : {}),
    ...(ifEtag === undefined ? {} : { ifEtag }),
  };
}
