/** The URI and the options of `oci://` mounts. */

import { archiveLimits } from "../../base/blobs.ts";
import { HeadpondError } from "../../base/errors.ts";
import { underStoreMetrics } from "../metrics.ts";
import { type OptionReader } from "../options.ts";
import { httpClient, requestGate, requestsMaxOf } from "../requests/connections.ts";
import { requested } from "../requests/range-reader.ts";
import { type Opening, requestOptions, requestTimeoutMsDefault, type Scheme } from "../scheme.ts";
import type { UnderStore } from "../under-store.ts";
import { CloudLogin, identityOf } from "./cloud-login.ts";
import { readCredentials } from "./credentials.ts";
import { formatReference, parseReference, repositoryUrl } from "./reference.ts";
import { type Send } from "./transport.ts";

export const ociScheme: Scheme = {
  options: {
    dockerConfig: "secret",
    username: "text",
    password: "secret",
    identity: "text",
    clientId: "text",
    plainHttp: "boolean",
    directory: "text",
    platform: "text",
    verifyTar: "boolean",
    ...requestOptions,
  },
  normalise: (uri) => formatReference(parseReference(uri)),
  open: openOci,
};

async function openOci(opening: Opening): Promise<UnderStore> {
  const { uri, options, dependencies } = opening;
  const { clock } = dependencies;
  const reference = parseReference(uri);
  const store = formatReference(reference);
  const base = repositoryUrl(reference, options.boolean("plainHttp", false) ? "http" : "https");
  const requestTimeoutMs = options.durationMs("requestTimeout", requestTimeoutMsDefault);
  const credentials = await readCredentials(options, reference);
  const identity = identityOf(opening, base);
  const choice = {
    directory: await directoryOf(options),
    platform: platformOf(options),
    verifyTar: options.boolean("verifyTar", true),
  };
  const { RegistryClient } = await import("./client.ts");
  const { OneTagStore, TagsStore } = await import("./stores.ts");
  const metrics = underStoreMetrics(dependencies.metrics);
  const http = httpClient(dependencies, requestsMaxOf(options), { outbound: await options.outbound() });
  const gates = {
    manifests: requestGate(opening, store, `${base.origin} manifests`),
    blobs: requestGate(opening, store, `${base.origin} blobs`),
  };
  const send: Send = (request) => {
    const headers = { "accept-encoding": "identity", "user-agent": "headpond", ...request.headers };
    return requested(() => http.request({ ...request, headers, idleTimeoutMs: requestTimeoutMs }));
  };
  const client = new RegistryClient({
    base,
    repository: reference.repository,
    credentials,
    readCredentials: () => readCredentials(options, reference),
    cloud: identity && new CloudLogin({ identity, base, send, opening }),
    send,
    gates,
    clock,
    countRequest: (operation, outcome) => metrics.request({ store, operation, outcome }),
    countBytes: (bytes) => metrics.readBytes(bytes, { store }),
  });
  const close = async (): Promise<void> => {
    for (const gate of Object.values(gates)) gate.close();
    await http.close();
  };
  const Store = reference.version.includes("*") ? TagsStore : OneTagStore;
  return new Store({ reference, client, clock, requestTimeoutMs, close, ...choice });
}

async function directoryOf(options: OptionReader): Promise<string | undefined> {
  const text = options.text("directory");
  if (text === undefined) return undefined;
  const directory = (await import("../tar-index.ts")).archivePath(text);
  if (directory !== undefined && directory.length <= archiveLimits.pathBytesMax) return directory;
  throw new HeadpondError("invalid", 'option directory is not a path in an image: write it like /models, without ".."');
}

function platformOf(options: OptionReader): string | undefined {
  const text = options.text("platform")?.toLowerCase();
  if (text === undefined || /^\w+\/\w+(?:\/[\w.]+)?$/.test(text)) return text;
  throw new HeadpondError("invalid", "option platform is not OS/ARCHITECTURE[/VARIANT]: write it like linux/arm64");
}
