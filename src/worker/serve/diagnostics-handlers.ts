/** The data port's methods for `headpond logs level` and `headpond report`. With access control on, they need a ticket. */

import { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { Diagnostics } from "../../rpc/diagnostics-schemas.ts";
import type { AdmittedHandlers } from "./rpc-rules.ts";

export function diagnosticsHandlers(
  id: WorkerId,
  diagnostics: Diagnostics | undefined,
): Pick<AdmittedHandlers, "logLevel" | "setLogLevel" | "nodeReport"> {
  const of = (worker: WorkerId): Diagnostics => {
    if (worker !== id) throw new HeadpondError("unavailable", `worker ${id} now has the address of worker ${worker}`);
    if (diagnostics === undefined) throw new HeadpondError("unsupported", `worker ${id} has no diagnostics`);
    return diagnostics;
  };
  return {
    logLevel: ({ worker }) => of(worker).logLevel(),
    setLogLevel: (request) => of(request.worker).setLogLevel(request),
    nodeReport: ({ worker }) => of(worker).report(),
  };
}
