/** The URI and the options of `hf://` mounts. */

import { formatHubUri, parseHubUri } from "../../base/models/hub-uri.ts";
import { underStoreMetrics } from "../metrics.ts";
import { httpClient, requestGate, requestsMaxOf } from "../requests/connections.ts";
import { RequestGate } from "../requests/gate.ts";
import type { Opening, Scheme } from "../scheme.ts";
import { endpointOf, requestOptions, requestTimeoutMsDefault } from "../scheme.ts";
import type { UnderStore } from "../under-store.ts";

export const hubScheme: Scheme = {
  options: { endpoint: "text", token: "secret", redirectHosts: "text", ...requestOptions },
  normalise: (uri) => formatHubUri(parseHubUri(uri)),
  open: openHub,
};

async function openHub(opening: Opening): Promise<UnderStore> {
  const { uri, options, dependencies } = opening;
  const { clock } = dependencies;
  const place = parseHubUri(uri);
  const token = await options.secret("token");
  const metrics = underStoreMetrics(dependencies.metrics);
  const requestsMax = requestsMaxOf(options);
  const requestTimeoutMs = options.durationMs("requestTimeout", requestTimeoutMsDefault);
  const endpoint = endpointOf(options.text("endpoint")) ?? "https://huggingface.co";
  const [{ HubClient }, { HubUnderStore }, { digestHex }] = await Promise.all([
    import("./client.ts"),
    import("./hub.ts"),
    import("../../io/hash/hash.ts"),
  ]);
  // The Hub limits requests per account or IP address, across all mounts.
  const account = token === undefined ? "" : digestHex("sha256", token);
  const gate = (budget: string): RequestGate => requestGate(opening, formatHubUri(place), `${endpoint} ${budget}`);
  const client = new HubClient({
    endpoint,
    token,
    redirectHosts:
      options
        .text("redirectHosts")
        ?.toLowerCase()
        .match(/[^\s,*.][^\s,]*/g) ?? [],
    renewToken: () => options.secret("token"),
    gates: {
      apiRequests: gate(`questions ${account}`),
      anonymous: gate("questions "),
      places: gate(`places ${account}`),
      files: gate(`files ${account}`),
      bytes: gate("bytes"),
    },
    http: httpClient(dependencies, requestsMax, { outbound: await options.outbound() }),
    clock,
    requestTimeoutMs,
  });
  return new HubUnderStore({ place, client, clock, metrics, requestTimeoutMs });
}
