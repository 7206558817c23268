/**
 * The write protocol for under stores without staging: `create` opens the path's one intent, a worker writes the object
 * to its final key, and `complete` records it. A later `create` supersedes an earlier one.
 * docs/internals/writes.md lists what this cannot guarantee.
 */

import { etagMismatch, metadataAttributes } from "../base/content-metadata.ts";
import { HeadpondError, isHeadpondError, mayHaveTakenEffect, toHeadpondError } from "../base/errors.ts";
import type { FileStatus } from "../base/file.ts";
import { fileVersionId } from "../base/ids.ts";
import type { CreatedFile } from "../rpc/master/namespace-changes.ts";
import { masterService } from "../rpc/master-service.ts";
import type { WrittenObject } from "./data-port.ts";
import {
  asUnwritten,
  callOptions,
  cleanupCall,
  metadataToCommit,
  WorkerFailures,
  type WriteOptions,
  type WriterParts,
  type WriteSource,
  type WrittenFile,
} from "./write-request.ts";

const { methods } = masterService;

/** `TOKEN UNTIL-MS`. */
const lockAttribute = "s3.writer";
/** The lock of a client that died expires after this time. */
const lockMs = 120_000;
/** For a superseded write that can be repeated, and for metadata while other clients change the file. */
const attemptsMax = 5;

type Write = { readonly parts: WriterParts; readonly path: string; readonly options: WriteOptions };

export async function writeDirectly(
  parts: WriterParts,
  path: string,
  source: WriteSource,
  options: WriteOptions,
): Promise<WrittenFile> {
  const write = { parts, path, options };
  // From `create` on, the incomplete file keeps the directory from being removed as empty.
  if (options.within !== undefined) {
    await parts.masters.call(methods.stat, { path: options.within }, { ...callOptions(options), readOnly: true });
  }
  if (options.ifEtag !== undefined) return withMetadata(write, await locked(write, () => writeOnce(write, source)));
  let uncertain: unknown;
  for (let attempt = 1; ; attempt++) {
    try {
      return await withMetadata(write, await writeOnce(write, source));
    } catch (error) {
      // A superseded attempt may have reached the store, however definite the failure of the next one is.
      if (mayHaveTakenEffect(error)) uncertain = error;
      const isPlain = options.exclusive !== true && options.requestId === undefined;
      const isSuperseded = isHeadpondError(error) && error.details?.["isSuperseded"] === true;
      if (!isSuperseded || !isPlain || !source.isRepeatable || attempt === attemptsMax) throw uncertain ?? error;
    }
  }
}

async function writeOnce(write: Write, source: WriteSource): Promise<WrittenFile> {
  const { parts, path, options } = write;
  const { exclusive = false, recursive = true, requestId, timeoutMs } = options;
  const named = (step: string) => (requestId === undefined ? {} : { requestId: `${requestId}/${step}` });
  // No signal: a cancelled `create` or `complete` would leave an intent that nothing ends.
  const call = timeoutMs === undefined ? {} : { timeoutMs };
  const request = { path, forWriting: true, recursive, exclusive, ...named("create") };
  const created = await parts.session.change(methods.create, request, call);
  const { inodeId, contentVersion, target } = created;
  if (target === undefined) {
    throw new HeadpondError("no-mount", `${path} is under no mount: mount an under store above it to store content`);
  }
  const hasStore = target.hasNoStore !== true;
  let object: WrittenObject | undefined;
  try {
    await checkEtag(write);
    object = await upload(write, source, created, target);
    const { sizeBytes, etag, modifiedMs, digest } = object;
    const content = { sizeBytes, etag, modifiedMs, ...(digest === undefined ? {} : { digest }) };
    const completion = { inodeId, contentVersion, ...content, ...named("complete") };
    return { ...(await parts.session.change(methods.complete, completion, call)), sizeBytes, etag };
  } catch (thrown) {
    await parts.masters
      .call(methods.abandon, { inodeId, contentVersion }, cleanupCall)
      .catch((error: unknown) => parts.logger.debug("failed to abort a write", { path, error }));
    const error = toHeadpondError(thrown);
    if (object === undefined) throw hasStore ? error : asUnwritten(path, error);
    const details = { isSuperseded: error.code === "version-mismatch" };
    if (!hasStore)
      throw new HeadpondError(error.code, error.message, { cause: error, outcome: error.outcome, details });
    const message = `${path} has reached the under store, but another write may have replaced it: ${error.message}`;
    throw new HeadpondError("unknown-outcome", message, { cause: error, details });
  }
}

async function upload(
  write: Write,
  source: WriteSource,
  { inodeId, contentVersion }: CreatedFile,
  { mountId, key, ticket }: NonNullable<CreatedFile["target"]>,
): Promise<WrittenObject> {
  const { parts, path, options } = write;
  const { signal, exclusive: ifAbsent = false } = options;
  const file = fileVersionId(inodeId, contentVersion);
  const failures = new WorkerFailures(path, parts.health);
  for (const worker of await parts.workers(file, [], signal)) {
    // The condition is checked again as late as possible: the store replaces the object when the body ends.
    const body = source.chunks(async () => void (await checkEtag(write)));
    const sizeBytes = source.sizeBytes;
    try {
      const address = worker.data;
      return await parts.dataPort.put({ address, mountId, key, ticket, file, ifAbsent, body, sizeBytes, signal });
    } catch (error) {
      failures.note(worker.id, toHeadpondError(error), source);
    }
  }
  throw failures.final();
}

async function stat({ parts, path, options }: Write): Promise<FileStatus | undefined> {
  try {
    const { status } = await parts.masters.call(methods.stat, { path }, { ...callOptions(options), readOnly: true });
    return status.kind === "file" && status.complete ? status : undefined;
  } catch (error) {
    if (isHeadpondError(error, "not-found")) return undefined;
    throw error;
  }
}

/** Returns the file, if the write has a condition. */
async function checkEtag(write: Write): Promise<FileStatus | undefined> {
  const { ifEtag } = write.options;
  if (ifEtag === undefined) return undefined;
  const status = await stat(write);
  const mismatch = etagMismatch(write.path, status, ifEtag);
  if (mismatch !== undefined) throw mismatch;
  return status;
}

/**
 * Lets one conditional write of a path run at a time. Otherwise the bytes of a superseded one could reach the store
 * last. The others fail with `version-mismatch` and `details.isBeingReplaced`.
 */
async function locked(write: Write, work: () => Promise<WrittenFile>): Promise<WrittenFile> {
  const { parts, path } = write;
  const { session, clock } = parts;
  const taken = new HeadpondError("version-mismatch", `${path}: another conditional write is in progress`, {
    details: { isBeingReplaced: true },
  });
  const { version = 0, attributes } = (await checkEtag(write)) ?? {};
  if (Number(attributes?.[lockAttribute]?.split(" ")[1] ?? 0) > clock.wallMs()) throw taken;
  const lock = (condition: { readonly ifVersion?: number } = {}) => {
    const set = { [lockAttribute]: `${crypto.randomUUID()} ${clock.wallMs() + lockMs}` };
    return session.change(methods.setAttributes, { path, set, ...condition });
  };
  const unlock = (condition: { readonly ifVersion?: number } = {}) =>
    session.change(methods.setAttributes, { path, remove: [lockAttribute], ...condition }).catch(() => undefined);
  await lock({ ifVersion: version }).catch((error: unknown) => {
    throw isHeadpondError(error, "version-mismatch") ? taken : error;
  });
  const done = new AbortController();
  const renew = async (): Promise<void> => {
    for (;;) {
      await clock.sleep(lockMs / 4, done.signal);
      await lock().catch(() => {});
    }
  };
  renew().catch(() => {});
  const written = await work()
    .finally(() => done.abort())
    .catch(async (error: unknown) => {
      await unlock();
      throw error;
    });
  // The caller may use the version as a condition, so it must not include another client's change.
  const unlocked = await unlock({ ifVersion: written.version });
  if (unlocked === undefined) await unlock();
  return { ...written, version: unlocked?.version ?? written.version };
}

/** Stores the metadata in a second step, unless the content has been replaced by then. */
async function withMetadata(write: Write, written: WrittenFile): Promise<WrittenFile> {
  const { parts, path, options } = write;
  const set = metadataAttributes(metadataToCommit(options), written.contentVersion);
  if (Object.keys(set).length === 0) return written;
  try {
    let ifVersion = written.version;
    for (let attempt = 1; ; attempt++) {
      try {
        const { version } = await parts.session.change(methods.setAttributes, { path, set, ifVersion });
        return attempt === 1 ? { ...written, version } : written;
      } catch (error) {
        if (!isHeadpondError(error, "version-mismatch", "not-found") || attempt === attemptsMax) throw error;
      }
      const status = await stat(write);
      if (status?.inodeId !== written.inodeId || status.contentVersion !== written.contentVersion) return written;
      ifVersion = status.version;
    }
  } catch (error) {
    const message = `${path} was written, but possibly without its metadata: ${toHeadpondError(error).message}`;
    throw new HeadpondError("unknown-outcome", message, { cause: error });
  }
}
