/** The data port's methods for `headpond bench`. With access control on, they need an administrator's ticket. */

import { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { WorkerBench } from "../bench/worker-bench.ts";
import type { Admitted, AdmittedHandlers } from "./rpc-rules.ts";

type BenchHandlers = Pick<AdmittedHandlers, "benchInspect" | "benchDisks" | "benchLink" | "benchOrigin">;

export function benchHandlers(id: WorkerId, bench: WorkerBench): BenchHandlers {
  const addressed =
    <Request extends { readonly worker: WorkerId }, Reply>(
      serve: (request: Request, signal: AbortSignal) => Promise<Reply>,
    ) =>
    (request: Request, { signal }: RequestContext, { revoked = signal }: Admitted): Promise<Reply> => {
      if (request.worker === id) return serve(request, AbortSignal.any([signal, revoked]));
      throw new HeadpondError("unavailable", `worker ${id} now has the address of worker ${request.worker}`);
    };
  return {
    benchInspect: addressed((request, signal) => bench.inspect(request, signal)),
    benchDisks: addressed((request, signal) => bench.disks(request, signal)),
    benchLink: addressed((request, signal) => bench.link(request, signal)),
    benchOrigin: addressed((request, signal) => bench.origin(request, signal)),
  };
}
