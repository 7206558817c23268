/**
 * A client restricted to one caller's permissions. Paths that the caller may not see appear not to exist. Request
 * handlers get this instead of the full client, so no route can skip the check, and a new method must be added here
 * with its required permission before it compiles.
 *
 * Requests that a gateway makes for itself, such as listing workers, use its own unrestricted client.
 */

import type { Right } from "../base/auth/access.ts";
import { redactError, redactStatus } from "../base/auth/redaction.ts";
import { defined } from "../base/defined.ts";
import { HeadpondError, isHeadpondError, isOutage } from "../base/errors.ts";
import type { FileStatus } from "../base/file.ts";
import type { MountId } from "../base/ids.ts";
import { mayHaveAlias } from "../base/models/aliases.ts";
import { baseName, type Path, parsePath, rootPath } from "../base/path.ts";
import type { HeadpondClient } from "../client/connect.ts";
import { mayNeedFollowing } from "../client/links.ts";

export type GatewayClient = Pick<
  HeadpondClient,
  "stat" | "list" | "open" | "write" | "mkdir" | "symlink" | "remove" | "rename" | "setAttributes"
>;

/** A caller's permissions, evaluated by `base/auth/access.ts`. */
export type Permissions = {
  readonly name: string;
  mayDo(right: Right, path: Path): boolean;
  maySee(path: Path): boolean;
  /** It is a token from which links can be hidden. */
  readonly isScoped?: boolean;
  /** If `isScoped`: its permissions with the links that lookups have found so far. */
  afterLookup?(): Promise<Permissions> | undefined;
  /** The team for which its writes count. */
  readonly team?: string | undefined;
};

/**
 * Asks the masters for the Hub's permission. Rejects with `not-found` or `denied`, or returns undefined if the path is not
 * from the Hub. `mount` contains the path, and is known after a lookup.
 */
export type HubCheck = (path: Path, to: "names" | "bytes", mount?: MountId | Path) => Promise<void> | undefined;

/** Rows of a listing for which a scoped token is identified again. */
const rowsAtOnce = 256;

export function clientFor(permissions: Permissions, hub: HubCheck, own: HeadpondClient): GatewayClient {
  const client = clientForHub(hub, own);
  const writable = (text: string): void => {
    const path = parsePath(text);
    if (!permissions.mayDo("write", path)) throw refused("write", path, permissions);
  };
  /** The gateway's own client gets errors that may name any path. */
  const redacted = (error: unknown, path: string): unknown =>
    permissions.mayDo("read", rootPath)
      ? error
      : redactError(error, { sees: (named) => permissions.maySee(named), known: [path] });
  const orRedacted = <T>(request: Promise<T>, path: string): Promise<T> =>
    request.catch((error: unknown) => {
      throw redacted(error, path);
    });
  const shown = (status: FileStatus): FileStatus =>
    (status.kind === "file" && status.linkTarget === undefined) ||
    permissions.mayDo("read", status.target ?? status.path)
      ? status
      : redactStatus(status);
  /** Reports hidden and missing paths with the same error. */
  const orHidden = <T>(request: Promise<T>, path: Path): Promise<T> =>
    request.catch((error: unknown) => {
      // A path that may be an alias is looked up before its permission is known.
      const isHidden = isHeadpondError(error, "not-found") || (mayNeedFollowing(error) && !permissions.maySee(path));
      throw isHidden ? hidden(path, permissions) : redacted(error, path);
    });
  const stat: GatewayClient["stat"] = async (text, options) => {
    const path = parsePath(text);
    const isMaybeAlias = mayHaveAlias(path);
    if (!isMaybeAlias && !permissions.maySee(path)) throw hidden(path, permissions);
    const status = await orHidden(client.stat(path, options), path);
    const later = permissions.afterLookup?.();
    if ((isMaybeAlias || later) && !(later ? await later : permissions).maySee(status.target ?? path))
      throw hidden(path, permissions);
    return shown(status);
  };
  return {
    stat,
    list: async function* (text, options) {
      const path = parsePath(text);
      const isMaybeAlias = mayHaveAlias(path);
      // Every caller may list the root, though it may appear empty.
      if (isMaybeAlias) await stat(path);
      else if (path !== rootPath && !permissions.maySee(path)) throw hidden(path, permissions);
      const { isScoped = false } = permissions;
      if (!isMaybeAlias && !isScoped && permissions.mayDo("read", path)) return yield* client.list(path, options);
      const { limit = Number.POSITIVE_INFINITY, ...rest } = options ?? {};
      let count = 0;
      for await (const rows of inBatches(client.list(path, rest), isScoped ? rowsAtOnce : 1)) {
        const current = isScoped ? ((await permissions.afterLookup?.()) ?? permissions) : permissions;
        for (const row of rows) {
          if (count >= limit) return;
          if (!current.maySee(row.target ?? row.path)) continue;
          yield shown(row);
          count++;
        }
      }
    },
    open: async (text, options) => {
      const path = parsePath(text);
      const isMaybeAlias = mayHaveAlias(path);
      if (!isMaybeAlias && !permissions.mayDo("read", path)) {
        // The caller may read something below this path, so if it exists it is a directory.
        if (permissions.maySee(path)) throw new HeadpondError("is-a-directory", `${path} is a directory`);
        throw hidden(path, permissions);
      }
      const file = await orHidden(client.open(path, options), path);
      // The permissions of an alias are those of its target.
      const later = permissions.afterLookup?.();
      if (
        (isMaybeAlias || later) &&
        !(later ? await later : permissions).mayDo("read", isMaybeAlias ? file.descriptor.path : path)
      )
        throw hidden(path, permissions);
      return file;
    },
    write: async (path, body, options) => {
      writable(path);
      return orRedacted(client.write(path, body, { ...options, team: permissions.team }), path);
    },
    mkdir: async (path, options) => {
      writable(path);
      return orRedacted(client.mkdir(path, options), path);
    },
    symlink: async (target, path, options) => {
      writable(path);
      return orRedacted(client.symlink(target, path, options), path);
    },
    remove: async (path, options) => {
      writable(path);
      return orRedacted(client.remove(path, options), path);
    },
    rename: async (from, to, options) => {
      writable(from);
      writable(to);
      return orRedacted(client.rename(from, to, options), from);
    },
    setAttributes: async (path, changes, options) => {
      writable(path);
      return orRedacted(client.setAttributes(path, changes, options), path);
    },
  };
}

/** Restricts only what comes from the Hub, which applies without access control too. */
export function clientForHub(hub: HubCheck, client: HeadpondClient): GatewayClient {
  return {
    stat: async (text, options) => {
      const path = parsePath(text);
      const check = hub(path, "names");
      if (check !== undefined) await check;
      const status = await client.stat(path, options);
      const after = hub(status.target ?? path, "names", status.mount);
      if (after !== undefined) await after;
      return status;
    },
    open: async (text, options) => {
      const path = parsePath(text);
      const check = hub(path, "bytes");
      if (check !== undefined) await check;
      // A probe of an alias would read the file before its target is known.
      if (options?.probe === true && mayHaveAlias(path))
        await hub((await client.stat(path, options)).target ?? path, "bytes");
      const file = await client.open(path, options);
      const after = hub(mayHaveAlias(path) ? file.descriptor.path : path, "bytes", file.descriptor.mountId);
      if (after !== undefined) await after;
      return file;
    },
    list: async function* (text, { limit = Number.POSITIVE_INFINITY, ...options } = {}) {
      const path = parsePath(text);
      await hub(path, "names");
      let { afterName } = options;
      // Hidden rows do not count, so a listing with a limit may need more requests.
      for (let left = limit; left > 0;) {
        const wanted = options.recursive === true || !Number.isFinite(left) ? undefined : left;
        let received = 0;
        for await (const row of client.list(path, { ...options, ...defined({ afterName, limit: wanted }) })) {
          received++;
          afterName = baseName(row.path);
          const check = hub(row.target ?? row.path, "names", row.mount);
          if (check === undefined || (await isGranted(check))) {
            yield row;
            left--;
          }
          // Listing a file yields only that file.
          if (left === 0 || row.path === path) return;
        }
        if (received !== wanted) return;
      }
    },
    write: (...call) => client.write(...call),
    mkdir: (...call) => client.mkdir(...call),
    symlink: (...call) => client.symlink(...call),
    remove: (...call) => client.remove(...call),
    rename: (...call) => client.rename(...call),
    setAttributes: (...call) => client.setAttributes(...call),
  };
}

/** The same error for hidden and for missing paths. */
export function hidden(path: string, { name }: Pick<Permissions, "name">): HeadpondError {
  return new HeadpondError("not-found", `no such path: ${JSON.stringify(path)}, as far as ${name} may see`);
}

export function refused(right: Right, path: string, { name }: Pick<Permissions, "name">): HeadpondError {
  const remedy = "an administrator can allow it (headpond access grant)";
  return new HeadpondError("denied", `${name} may not ${right} ${JSON.stringify(path)}: ${remedy}`);
}

async function* inBatches<T>(items: AsyncIterable<T>, size: number): AsyncGenerator<T[]> {
  let batch: T[] = [];
  for await (const item of items) {
    if (batch.push(item) < size) continue;
    yield batch;
    batch = [];
  }
  if (batch.length > 0) yield batch;
}

function isGranted(check: Promise<void>): Promise<boolean> {
  return check.then(
    () => true,
    (error: unknown) => {
      if (isOutage(error)) throw error;
      return false;
    },
  );
}
