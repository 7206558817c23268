/** A relay's side of a pass: home says which content it covers, and this site finds its own version of that. */

import { HeadpondError, ignoring } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import type { AdmittedPass } from "../../rpc/master/sites.ts";
import { masterService } from "../../rpc/master-service.ts";
import { formatClusterUri } from "../../under-store/cluster/uri.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { HomeMembership } from "./home-membership.ts";

export type RelayAdmissionDependencies = {
  readonly membership: Pick<HomeMembership, "client" | "address">;
  readonly leadership: Pick<Leadership, "mountOf" | "sync">;
  readonly open: (path: Path) => Promise<FileDescriptor>;
};

const checkTimeoutMs = 3000;

/** Fails unless home confirms the pass now. */
export async function admitRelayPass(
  { membership, leadership, open }: RelayAdmissionDependencies,
  pass: string,
  signal: AbortSignal,
): Promise<AdmittedPass> {
  const home = membership.client();
  const { address } = membership;
  if (home === undefined || address === undefined)
    throw new HeadpondError("denied", "this cluster has no home that accepts it");
  const options = { signal, timeoutMs: checkTimeoutMs, readOnly: true };
  const { path, etag, place } = await home.call(masterService.methods.checkRelayPass, { pass }, options);
  // Home has no say over this site's other mounts.
  const mount = leadership.mountOf(path);
  if (mount === undefined || mount.uri !== formatClusterUri({ masters: [address], directory: mount.path })) {
    throw new HeadpondError("denied", `${path} is not mounted from home here`);
  }
  const known = await open(path).catch(ignoring("not-found"));
  if (known?.etag === etag) return { file: known, place };
  // The other site may have learned of a new version first.
  await leadership.sync.refreshPath(path, mount);
  const file = await open(path);
  if (file.etag !== etag) throw new HeadpondError("version-mismatch", `${path} has other content here than at home`);
  return { file, place };
}
