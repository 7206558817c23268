/**
 * What a door asks of the cluster on behalf of one caller: he gets what he may have, and hears of nothing else. What he may not see looks to him like what is
 * not there, whether it is there or not. A door that answers callers has this in place of a client, so no route can forget to ask; a method that one needs anew
 * does not compile before it is said here what right it takes.
 *
 * Leaves out: what a door asks for itself, such as where workers are, or for all callers at once. It has a client of its own for that.
 */

import type { Right } from "../base/auth/access.ts";
import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import type { FileStatus } from "../base/file.ts";
import type { MountId } from "../base/ids.ts";
import { mayHaveAlias } from "../base/models/aliases.ts";
import { type Path, parsePath, rootPath } from "../base/path.ts";
import type { HeadpondClient } from "../client/connect.ts";

export type GatewayClient = Pick<
  HeadpondClient,
  "stat" | "list" | "open" | "write" | "mkdir" | "remove" | "setAttributes"
>;

/** What somebody may do: `base/auth/access.ts` decides. */
export type Rights = {
  readonly name: string;
  mayDo(right: Right, path: Path): boolean;
  maySee(path: Path): boolean;
};

/** What the Hub lets him have of what comes from there: both have to agree. */
export type HubConsent = {
  /** Whether anything comes from the Hub, as of some seconds ago. */
  isWanted(): Promise<boolean>;
  /** `path`: where it really is, whatever alias leads there. `mount`: that holds it. Rejects with `not-found` or `denied`; undefined: the Hub has no say in it. */
  require(path: Path, mount: MountId | Path | undefined, to: "names" | "bytes"): Promise<void> | undefined;
};

export function clientFor(rights: Rights, hub: HubConsent, client: HeadpondClient): GatewayClient {
  const writable = (text: string): void => {
    const path = parsePath(text);
    if (!rights.mayDo("write", path)) throw refused("write", path, rights);
  };
  /** What is hidden and what is not there is told in the same words. */
  const orHidden = <T>(asked: Promise<T>, path: Path): Promise<T> =>
    asked.catch((error: unknown) => {
      throw isHeadpondError(error, "not-found") ? hidden(path, rights) : error;
    });
  const stat: GatewayClient["stat"] = async (text, options) => {
    const path = parsePath(text);
    const isMaybeAlias = mayHaveAlias(path);
    if (!isMaybeAlias && !rights.maySee(path)) throw hidden(path, rights);
    const status = await orHidden(client.stat(path, options), path);
    if (isMaybeAlias && !rights.maySee(status.target ?? path)) throw hidden(path, rights);
    const consent = hub.require(status.target ?? path, status.mount, "names");
    if (consent !== undefined) await orHidden(consent, path);
    return status;
  };
  return {
    stat,
    list: async function* (text, options) {
      const path = parsePath(text);
      const isMaybeAlias = mayHaveAlias(path);
      // Everybody has a root, with nothing in it maybe.
      if (isMaybeAlias) await stat(path);
      else if (path !== rootPath && !rights.maySee(path)) throw hidden(path, rights);
      const isOfHub = await hub.isWanted();
      if (!isOfHub && !isMaybeAlias && rights.mayDo("read", path)) return yield* client.list(path, options);
      if (isOfHub && path !== rootPath) await stat(path);
      const { limit = Number.POSITIVE_INFINITY, ...rest } = options ?? {};
      let count = 0;
      for await (const row of client.list(path, rest)) {
        if (count >= limit) return;
        if (!rights.maySee(row.target ?? row.path) || (isOfHub && !(await isGranted(hub, row)))) continue;
        yield row;
        count++;
      }
    },
    open: async (text, options) => {
      const path = parsePath(text);
      const isMaybeAlias = mayHaveAlias(path);
      if (!isMaybeAlias && !rights.mayDo("read", path)) {
        // He may read something below: it is a directory if it is anything.
        if (rights.maySee(path)) throw new HeadpondError("is-a-directory", `${path} is a directory`);
        throw hidden(path, rights);
      }
      const file = await orHidden(client.open(path, options), path);
      // He may what he may where an alias leads, whatever it is called.
      if (isMaybeAlias && !rights.mayDo("read", file.descriptor.path)) throw hidden(path, rights);
      const consent = hub.require(isMaybeAlias ? file.descriptor.path : path, file.descriptor.mountId, "bytes");
      if (consent !== undefined) await orHidden(consent, path);
      return file;
    },
    write: async (path, body, options) => {
      writable(path);
      return client.write(path, body, options);
    },
    mkdir: async (path, options) => {
      writable(path);
      return client.mkdir(path, options);
    },
    remove: async (path, options) => {
      writable(path);
      return client.remove(path, options);
    },
    setAttributes: async (path, changes, options) => {
      writable(path);
      return client.setAttributes(path, changes, options);
    },
  };
}

/** The same whether there is something or not. */
export function hidden(path: string, { name }: Pick<Rights, "name">): HeadpondError {
  return new HeadpondError("not-found", `no such path: ${JSON.stringify(path)}, as far as ${name} may see`);
}

export function refused(right: Right, path: string, { name }: Pick<Rights, "name">): HeadpondError {
  const cure = "an administrator can allow it (headpond access grant)";
  return new HeadpondError("denied", `${name} may not ${right} ${JSON.stringify(path)}: ${cure}`);
}

async function isGranted(hub: HubConsent, { path, target = path, mount }: FileStatus): Promise<boolean> {
  try {
    await hub.require(target, mount, "names");
    return true;
  } catch {
    return false;
  }
}
