/**
 * The links and locks of a model that is still loading, in the engine's own Hub cache (hub-cache.ts).
 *
 *     ID/hub/models--org--name/snapshots/COMMIT/FILE -> ID/STAGE/FILE
 *     ID/hub/models--org--name/blobs/ETAG            -> ID/STAGE/FILE
 *     ID/hub/.locks/models--org--name/ETAG.lock
 *     ID/STAGE -> DIRECTORY
 *
 * A Hub client takes a file's lock before it downloads it, waits for that lock without a time limit, and then looks into
 * its cache again: huggingface_hub 2 for the file in the snapshot, and 1 for the blob. The links lead nowhere until their
 * stage is linked, so all weights appear in one step, even if the helper is killed.
 */

import { randomUUID } from "node:crypto";
import { closeSync, mkdirSync, openSync, renameSync, symlinkSync } from "node:fs";
import { mkdir, open, rm, symlink } from "node:fs/promises";
import { dirname, join } from "node:path";
import { errnoOf } from "../../base/errors.ts";
import { directoryOfRepository, snapshotPath } from "../../base/models/hub-layout.ts";
import { isWeightsName } from "../../base/models/model-files.ts";
import type { Revision } from "../../base/models/model-status.ts";
import { MiB } from "../../base/units.ts";
import { HubCommit } from "../../gateway/hub/commit.ts";
import type { NamedRepository } from "../../gateway/hub/engine-repositories.ts";
import type { Linux } from "../../io/fuse/linux.ts";

/** An engine reads the `small` files, such as its configuration and tokenizer, long before the `weights`. */
export type Stage = "small" | "weights";

const smallBytesMax = 64 * MiB;

export function stageOf({ path, file }: Revision["files"][number]): Stage {
  return isWeightsName(path) || file.sizeBytes > smallBytesMax ? "weights" : "small";
}

/** Does nothing unless the model is loading. */
export async function linkAhead(cache: string, model: NamedRepository): Promise<void> {
  const repository = join(cache, directoryOfRepository(model));
  for (const entry of entriesOf(model)) {
    for (const link of [
      join(snapshotPath(repository, model.commit), entry.path),
      join(repository, "blobs", entry.oid),
    ]) {
      await mkdir(dirname(link), { recursive: true });
      await symlink(join(dirname(cache), stageOf(entry), entry.path), link).catch((error: unknown) => {
        // Files with equal contents share a blob.
        if (errnoOf(error) !== "EEXIST") throw error;
      });
    }
  }
}

/** Without flock(2), as on some Lustre and NFS mounts, a client copies the weights, or waits for the lock file to vanish. */
export async function canLockIn(linux: Pick<Linux, "tryLock">, directory: string): Promise<boolean> {
  const path = join(directory, `.new-${randomUUID()}`);
  try {
    await mkdir(directory, { recursive: true });
    await using file = await open(path, "wx");
    return linux.tryLock(file.fd) === 0;
  } catch {
    return false;
  } finally {
    await rm(path, { force: true }).catch(() => {});
  }
}

export class LoadingLocks implements Disposable {
  readonly #cache: string;
  readonly #held: Record<Stage, number[]> = { small: [], weights: [] };

  constructor(cache: string) {
    this.#cache = cache;
  }

  /** Call before the mirror answers, because a client needs it to learn the name of a lock. */
  take(linux: Linux, model: NamedRepository): void {
    const directory = join(this.#cache, ".locks", directoryOfRepository(model));
    mkdirSync(directory, { recursive: true });
    for (const entry of entriesOf(model)) {
      const descriptor = openSync(join(directory, `${entry.oid}.lock`), "a");
      this.#held[stageOf(entry)].push(descriptor);
      // It fails for the second of two equal files.
      linux.tryLock(descriptor);
    }
  }

  /** Lets the stage's links lead into `directory`, also in place of an earlier one, and wakes the waiting clients. */
  provide(stage: Stage, directory: string): void {
    const link = join(dirname(this.#cache), stage);
    symlinkSync(directory, `${link}.new`);
    renameSync(`${link}.new`, link);
    this.#release(stage);
  }

  [Symbol.dispose](): void {
    this.#release("small");
    this.#release("weights");
  }

  #release(stage: Stage): void {
    for (const descriptor of this.#held[stage].splice(0)) closeSync(descriptor);
  }
}

function entriesOf({ loading }: NamedRepository) {
  return loading === undefined ? [] : new HubCommit(loading).files;
}
