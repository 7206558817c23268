/** The data port's methods for `headpond bench`. With access control on, they need an administrator's ticket. */

import { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { WorkerMethods } from "../../rpc/worker-service.ts";
import type { WorkerBench } from "../bench/worker-bench.ts";
import type { Admission } from "./admission.ts";
import { refuseWorker } from "./handlers.ts";

type BenchHandlers = Pick<Handlers<WorkerMethods>, "benchInspect" | "benchDisks" | "benchLink" | "benchOrigin">;

export function benchHandlers(id: WorkerId, admission: Admission, bench: WorkerBench): BenchHandlers {
  const admitted =
    <Request extends { readonly worker: WorkerId; readonly ticket?: string }, Reply>(
      serve: (request: Request, signal: AbortSignal) => Promise<Reply>,
    ) =>
    async (request: Request, { certificate, peer, signal }: RequestContext): Promise<Reply> => {
      refuseWorker(certificate, "measure");
      const revoked = new AbortController();
      return admission.admit({
        shown: { certificate, token: peer.token, ticket: request.ticket },
        subject: { bench: true },
        serve: async () => {
          if (request.worker === id) return serve(request, AbortSignal.any([signal, revoked.signal]));
          throw new HeadpondError("unavailable", `worker ${id} now has the address of worker ${request.worker}`);
        },
        cut: () => revoked.abort(new HeadpondError("denied", "the permission to measure this worker was revoked")),
      });
    };
  return {
    benchInspect: admitted((request, signal) => bench.inspect(request, signal)),
    benchDisks: admitted((request, signal) => bench.disks(request, signal)),
    benchLink: admitted((request, signal) => bench.link(request, signal)),
    benchOrigin: admitted((request, signal) => bench.origin(request, signal)),
  };
}
