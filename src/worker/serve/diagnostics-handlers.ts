/** The data port's methods for `headpond logs level` and `headpond report`. With access control on, they need a ticket. */

import { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { Diagnostics, WantedLogLevel } from "../../rpc/diagnostics-schemas.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { WorkerMethods } from "../../rpc/worker-service.ts";
import type { Admission } from "./admission.ts";
import { refuseWorker } from "./handlers.ts";

export function diagnosticsHandlers(
  id: WorkerId,
  admission: Admission,
  diagnostics: Diagnostics | undefined,
): Pick<Handlers<WorkerMethods>, "logLevel" | "setLogLevel" | "nodeReport"> {
  const admit = async (
    request: { readonly worker: WorkerId; readonly ticket?: string; readonly level?: WantedLogLevel },
    { certificate, peer }: RequestContext,
  ): Promise<Diagnostics> => {
    refuseWorker(certificate, "diagnose");
    return admission.admit({
      shown: { certificate, token: peer.token, ticket: request.ticket },
      subject: { diagnose: request.level ?? "read" },
      serve: async () => {
        if (request.worker !== id) {
          throw new HeadpondError("unavailable", `worker ${id} now has the address of worker ${request.worker}`);
        }
        if (diagnostics === undefined) throw new HeadpondError("unsupported", `worker ${id} has no diagnostics`);
        return diagnostics;
      },
    });
  };
  return {
    logLevel: async (request, context) => (await admit(request, context)).logLevel(),
    setLogLevel: async (request, context) => (await admit(request, context)).setLogLevel(request),
    nodeReport: async (request, context) => (await admit(request, context)).report(),
  };
}
