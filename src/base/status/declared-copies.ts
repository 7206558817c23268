/** Compares the masters' copies of `declared.file`. */

import type { MasterStatus } from "../cluster.ts";

export function checkDeclaredCopies(masters: readonly MasterStatus[]) {
  const known = masters.filter(({ reachable, declaredDigest }) => reachable !== false && declaredDigest !== undefined);
  const byDigest = Map.groupBy(known, ({ declaredDigest }) => declaredDigest);
  if (byDigest.size < 2) return [];
  const copies = Array.from(byDigest, ([digest, rows]) => `${digest} on ${rows.map(({ id }) => id).join(", ")}`);
  const message = `the masters' copies differ: ${copies.join("; ")}`;
  const remedy = "Give every master the same file. On Kubernetes, a change takes a minute or two to reach all pods.";
  return [{ code: "declared-copies", check: "declared file", state: "warning", message, remedy } as const];
}
