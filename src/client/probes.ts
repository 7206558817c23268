/** Sends the measurement requests of `headpond bench` to workers. Needs `admin` on the root. */

import { toHeadpondError } from "../base/errors.ts";
import type { WorkerId } from "../base/ids.ts";
import type { Clock } from "../io/clock.ts";
import { masterService } from "../rpc/master-service.ts";
import type { Method } from "../rpc/method.ts";
import type { DataPort } from "./data-port.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";

/** A worker gets a new leader's signing key with its next heartbeat. */
const ticketAttemptsMax = 10;
const ticketRetryMs = 500;

export type ProbedWorker = { readonly id: WorkerId; readonly data: string };
export type ProbeParts = { readonly masters: MasterCalls; readonly dataPort: DataPort; readonly clock: Clock };

/** Calls one of a worker's methods for administrators. */
export type Probe = <Request extends { readonly worker: WorkerId }, Reply>(
  worker: ProbedWorker,
  method: Method<Request, Reply>,
  request: Omit<NoInfer<Request>, "worker" | "ticket">,
  options: CallOptions,
) => Promise<Reply>;

/** Checks the permission, and returns a probe that is valid for ten minutes. */
export async function openProbe(parts: ProbeParts, options: CallOptions): Promise<Probe> {
  return probeWith(
    parts,
    await parts.masters.call(masterService.methods.prepareBench, {}, { ...options, readOnly: true }),
  );
}

/** `prepared` has no ticket if access control is off. */
export function probeWith({ dataPort, clock }: ProbeParts, prepared: { readonly ticket?: string }): Probe {
  const ticket = prepared.ticket === undefined ? {} : { ticket: prepared.ticket };
  return async ({ id, data }, method, request, call) => {
    for (let attempt = 1; ; attempt++) {
      try {
        return await dataPort.call(data, method, { ...request, worker: id, ...ticket } as never, call);
      } catch (thrown) {
        const error = toHeadpondError(thrown);
        if (error.details?.["ticket"] !== true || attempt === ticketAttemptsMax) throw error;
      }
      await clock.sleep(ticketRetryMs, call.signal);
    }
  };
}
