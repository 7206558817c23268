/** The URI and the options of `http://` and `https://` mounts. */

import { HeadpondError } from "../../base/errors.ts";
import { underStoreMetrics } from "../metrics.ts";
import { httpClient, requestGate, requestsMaxOf } from "../requests/connections.ts";
import { rereading } from "../rereading.ts";
import type { Opening, Scheme } from "../scheme.ts";
import { requestOptions, requestTimeoutMsDefault, secretsInUri } from "../scheme.ts";
import type { UnderStore } from "../under-store.ts";
import { HttpUnderStore } from "./http.ts";

export const httpScheme: Scheme = {
  options: { authorization: "secret", ...requestOptions },
  normalise: (uri) => parseHttpUri(uri).href,
  open: openHttp,
};

async function openHttp(opening: Opening): Promise<UnderStore> {
  const { uri, options, dependencies } = opening;
  const { clock, logger } = dependencies;
  const base = parseHttpUri(uri);
  return new HttpUnderStore({
    base,
    authorization: await rereading(clock, () => options.secret("authorization")),
    gate: requestGate(opening, base.href, base.origin),
    http: httpClient(dependencies, requestsMaxOf(options), { outbound: await options.outbound() }),
    clock,
    logger,
    metrics: underStoreMetrics(dependencies.metrics),
    requestTimeoutMs: options.durationMs("requestTimeout", requestTimeoutMsDefault),
  });
}

function parseHttpUri(uri: string): URL {
  const url = URL.parse(uri);
  if (url === null || url.hostname === "") {
    throw new HeadpondError("invalid", "not a URL: write http://host/path/ or https://host/path/");
  }
  if (url.username !== "" || url.password !== "") throw secretsInUri(url.protocol.slice(0, -1), "option authorization");
  if (url.search !== "" || url.hash !== "") {
    // A query often carries a signature, which would be displayed with the mount.
    throw new HeadpondError("invalid", `${url.origin}${url.pathname}: a mount's URL has no query and no fragment`);
  }
  if (!url.pathname.endsWith("/")) url.pathname += "/";
  return url;
}
