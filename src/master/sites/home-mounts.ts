/** Keeps home's paths mounted at a site, with the current token. Options change in place, so caches stay. */

import { toHeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import { formatClusterUri } from "../../under-store/cluster/uri.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { MountSecrets } from "../state/mount-secrets.ts";
import type { Membership } from "./home-store.ts";

export type HomeMountsDependencies = {
  readonly leadership: Pick<Leadership, "mounts">;
  readonly secrets: Pick<MountSecrets, "open">;
  readonly mount: (request: RequestOf<MasterMethods["mount"]>, signal: AbortSignal) => Promise<unknown>;
};

/** Returns the problems. One path's failure does not affect the others. */
export async function mountHome(
  deps: HomeMountsDependencies,
  home: Membership,
  signal: AbortSignal,
): Promise<string[]> {
  const outcomes = await Promise.allSettled(home.paths.map((path) => mountPath(deps, home, path, signal)));
  return outcomes.flatMap((outcome) => (outcome.status === "rejected" ? toHeadpondError(outcome.reason).message : []));
}

/** Keeps the options that an operator has added, such as a rate limit. Never replaces a mount of another store. */
async function mountPath(
  { leadership, secrets, mount }: HomeMountsDependencies,
  { name, address, ca, serverName, token }: Membership,
  path: Path,
  signal: AbortSignal,
): Promise<void> {
  const uri = formatClusterUri({ masters: [address], directory: path });
  const existing = leadership.mounts().find((each) => each.path === path && each.uri === uri);
  const { serverName: oldName, tls: _tls, ...options } = existing === undefined ? {} : secrets.open(existing);
  const isCurrent =
    options["token"] === token && options["ca"] === ca && options["site"] === name && oldName === serverName;
  if (isCurrent && existing?.readOnly === true) return;
  const wanted = { ...options, ca, token, site: name, ...(serverName && { serverName }) };
  await mount({ path, uri, options: wanted, readOnly: true, update: true }, signal);
}
