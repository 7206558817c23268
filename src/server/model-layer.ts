/** Gives the master's JSON API the SDK's model layer: for each request a client that acts as the HTTP caller. */

import { untilAborted } from "../base/until-aborted.ts";
import { connectThrough, type HeadpondClient } from "../client/connect.ts";
import type { CallOptions, MasterCalls } from "../client/master-calls.ts";
import { pathOfName, patternOfName, selectionOfNames } from "../client/models/name-paths.ts";
import { loadablePath } from "../client/models/resolve-name.ts";
import type { Clock } from "../io/clock.ts";
import type { Network } from "../io/network.ts";
import { timeoutSignal } from "../io/timeout-signal.ts";
import type { ModelCaller, ModelLayer, OpenModelLayer } from "../master/http/model-layer.ts";
import type { AnyMethod } from "../rpc/method.ts";

/** The same default as in `connect`. */
const timeoutMsDefault = 30_000;

export function modelLayerOf({ clock, network }: { readonly clock: Clock; readonly network: Network }): OpenModelLayer {
  return (caller) => {
    let opened: HeadpondClient | undefined;
    const client = (): HeadpondClient => {
      opened ??= connectThrough(localCalls(caller, clock), { clock, network, clientName: "headpond-http" });
      return opened;
    };
    const options = () => ({ signal: caller.signal, ...(caller.hubToken && { hubToken: caller.hubToken }) });
    return {
      resolve: async (name) => {
        const model = await client().resolveModel(name, options());
        const path = loadablePath(model);
        // A name without a commit may not exist at all.
        if (model.commit === undefined) await client().stat(path, { signal: caller.signal });
        return model;
      },
      path: (name, use, how) => pathOfName(client(), name, use, { ...options(), ...how }),
      patterns: async (names, given) => {
        const named = [];
        for (const name of names) named.push(await patternOfName(client(), name, options()));
        return { match: named.map(({ pattern }) => pattern.text), ...selectionOfNames(named, given) };
      },
      acquire: async (name, request) => {
        const { worker, path, commit, directory, lease } = await client().acquireModel(name, {
          ...request,
          ...options(),
        });
        return { worker, path, commit, directory, lease };
      },
      renew: ({ worker, key }) => client().leases.renew({ worker, key }, { signal: caller.signal }),
      release: ({ worker, key }) => client().leases.release({ worker, key }, { signal: caller.signal }),
      [Symbol.asyncDispose]: async () => opened?.close(),
    } satisfies ModelLayer;
  };
}

function localCalls({ invoke }: ModelCaller, clock: Clock): MasterCalls {
  const call = async (method: AnyMethod, request: unknown, options: CallOptions = {}): Promise<unknown> => {
    const { signal, timeoutMs = timeoutMsDefault } = options;
    using deadline = timeoutSignal(clock, timeoutMs, {
      signal,
      message: `${method.name} took longer than ${timeoutMs} ms`,
    });
    return await untilAborted(Promise.resolve(invoke(method, request, deadline.signal)), deadline.signal);
  };
  return {
    call: call as MasterCalls["call"],
    openStream: (method, request, options) => invoke(method, request, options?.signal) as AsyncIterable<never>,
    close: async () => {},
  };
}
