/** Issues, revokes and expires the scoped tokens of the checker, and checks what each may read afterwards. */

import { isHeadpondError } from "../../base/errors.ts";
import { type Path, rootPath } from "../../base/path.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { RpcClient } from "../../rpc/client.ts";
import { masterService } from "../../rpc/master-service.ts";
import type { MemoryCluster } from "../memory/cluster.ts";
import type { StepOfOperator } from "./history.ts";

type Stage = {
  readonly cluster: MemoryCluster;
  rpc(user: "root"): RpcClient;
  until(isSo: () => boolean): Promise<void>;
};

const { methods } = masterService;
const shortLifeMs = 20;

export async function changeToken(stage: Stage, step: Extract<StepOfOperator, { id: string }>): Promise<void> {
  const { kind, id, owner, right, path } = step;
  // Team A can list its own tokens, so their scopes must not name team B.
  const scope = owner === "a" ? rootPath : (path as Path);
  const token = { id, name: owner, hash: digestHex("sha256", id), within: [{ right, path: scope }] };
  const expiresMs = Date.now() + shortLifeMs;
  const added = kind === "issue token" ? token : { ...token, expiresMs };
  await stage
    .rpc("root")
    .call(methods.changeAccess, kind === "revoke token" ? { removeCredentials: [id] } : { addCredentials: [added] });
  if (kind === "expire token") await stage.until(() => Date.now() > expiresMs);
  const client = stage.cluster.master.connect(`hp_${id}_${id}`);
  // The version need not exist.
  const isAdmitted = await client.call(methods.stat, { path }).then(
    () => true,
    (error: unknown) => !isHeadpondError(error, "denied", "unauthenticated"),
  );
  await client.close();
  if (isAdmitted !== (kind === "issue token" && owner === "b"))
    throw new Error(`the token ${id} of ${owner} is ${isAdmitted ? "admitted" : "refused"} at ${path}`);
}
