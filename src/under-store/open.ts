/** Opens the under store for a mount's URI and options. */

import { nearestName } from "../base/config.ts";
import { HeadpondError } from "../base/errors.ts";
import { formatHubUri, parseHubUri } from "../base/models/hub-uri.ts";
import type { Place } from "../base/place.ts";
import { Random } from "../base/random.ts";
import { KiB, MiB } from "../base/units.ts";
import { copiesDefault, copiesMax, workersUri } from "../base/worker-storage.ts";
import type { AddressGuard } from "../io/address-guard.ts";
import type { Clock } from "../io/clock.ts";
import type { Disk } from "../io/disk/disk.ts";
import { foreignDisk } from "../io/disk/foreign-calls.ts";
import { refuseOwnMount } from "../io/fuse/own-mounts.ts";
import { HttpClient } from "../io/http/client.ts";
import type { IoThreads } from "../io/io-threads.ts";
import type { Logger } from "../io/logger.ts";
import type { Metrics } from "../io/metrics.ts";
import type { Network } from "../io/network.ts";
import { type OutboundSettings, withAuthority } from "../io/outbound/settings.ts";
import type { MutualTls } from "../io/tls/mutual-tls.ts";
import { azureOptions, azureSchemes, formatAzureUri, parseAzureUri } from "./azure/uri.ts";
import { formatClusterUri, parseClusterUri } from "./cluster/uri.ts";
import { LocalUnderStore } from "./local/local.ts";
import { underStoreMetrics } from "./metrics.ts";
import type { ObjectProtocol } from "./object/object-store.ts";
import { ObjectRequests, type ObjectRequestsDependencies } from "./object/requests.ts";
import { type Environment, OptionReader, type OptionTable, redactOptions } from "./options.ts";
import { RequestGate, requestLimitsDefault } from "./requests/gate.ts";
import { rereading } from "./rereading.ts";
import {
  partSizeBytesDefault,
  partSizeBytesMax,
  partSizeBytesMin,
  type S3Credentials,
  type S3Settings,
  s3Uri,
} from "./s3/settings.ts";
import { checkKey, type UnderStore } from "./under-store.ts";
import { HttpUnderStore } from "./web/http.ts";
import { WorkersUnderStore } from "./workers.ts";

export type OpenUnderStoreDependencies = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly metrics: Metrics;
  /** Resolves `env:NAME` in options, and supplies the standard AWS and Azure variables. */
  readonly environment: Environment;
  readonly random?: Random;
  /** Location of this process. A store that spans several regions is read from the nearest. */
  readonly place?: Place;
  /** For connections to other clusters; plain text if absent. */
  readonly network?: Network;
  /** Restricts the addresses that stores may have; unrestricted if absent. */
  readonly guard?: AddressGuard | undefined;
  /** I/O threads for bulk reads. */
  readonly threads?: IoThreads | undefined;
};

export type UnderStoreOptions = Readonly<Record<string, string>>;

type Opening = {
  readonly uri: string;
  readonly options: OptionReader;
  readonly environment: Environment;
  readonly random: Random;
  readonly dependencies: OpenUnderStoreDependencies;
};

type Scheme = {
  readonly options: OptionTable;
  /** Throws `invalid` for a malformed URI. */
  readonly normalise: (uri: string) => string;
  readonly open: (opening: Opening) => Promise<UnderStore>;
};

const limitOptions: OptionTable = { requestsMax: "count", requestTimeout: "duration" };
/** The options of every store that is reached by http or https. */
export const requestOptions: OptionTable = { ca: "text", ...limitOptions };
export const s3Options: OptionTable = {
  endpoint: "text",
  region: "text",
  accessKeyId: "text",
  secretAccessKey: "secret",
  sessionToken: "secret",
  anonymous: "boolean",
  pathStyle: "boolean",
  partSize: "size",
  checksums: "boolean",
  ...requestOptions,
};
const googleOptions: OptionTable = {
  endpoint: "text",
  credentials: "secret",
  anonymous: "boolean",
  userProject: "text",
  hierarchical: "boolean",
  partSize: "size",
  ...requestOptions,
};
const requestsMaxLimit = 1024;
const requestTimeoutMsDefault = 30_000;
const googleEndpoint = "https://storage.googleapis.com";
/** Google's minimum for all chunks but the last. */
const googlePartSizeBytesMin = 256 * KiB;
/** Azure's maximum block size. */
const azurePartSizeBytesMax = 4000 * MiB;
const azurePartSizeBytesMin = 64 * KiB;

const httpScheme: Scheme = {
  options: { authorization: "secret", ...requestOptions },
  normalise: (uri) => parseHttpUri(uri).href,
  open: openHttp,
};

const schemes: Readonly<Record<string, Scheme>> = {
  // The result is parsed again, so a percent sign in a name must be escaped.
  file: {
    options: { links: "text", changeTimeSince: "text" },
    normalise: (uri) => `file://${parseFileUri(uri).replaceAll("%", "%25")}`,
    open: openLocal,
  },
  s3: {
    options: s3Options,
    normalise: (uri) => s3Uri(parseS3Uri(uri)),
    open: openS3,
  },
  gs: {
    options: googleOptions,
    normalise: (uri) => bucketUri("gs", parseGoogleUri(uri)),
    open: openGoogle,
  },
  az: {
    options: { ...azureOptions, partSize: "size", ...requestOptions },
    normalise: (uri) => formatAzureUri(parseAzureUri(uri)),
    open: openAzure,
  },
  http: httpScheme,
  https: httpScheme,
  hf: {
    options: { endpoint: "text", token: "secret", redirectHosts: "text", ...requestOptions },
    normalise: (uri) => formatHubUri(parseHubUri(uri)),
    open: openHub,
  },
  headpond: {
    options: { tls: "text", ca: "text", serverName: "text", token: "secret", ...limitOptions },
    normalise: (uri) => formatClusterUri(parseClusterUri(uri)),
    open: openHeadpond,
  },
  workers: { options: { copies: "count" }, normalise: normaliseWorkersUri, open: openWorkers },
};

/**
 * Throws `unsupported` for an unknown scheme, `invalid` for a bad URI or option, and `not-found` for a missing local
 * directory. Does not contact a remote store; use `head("")` for that.
 */
export async function openUnderStore(
  uri: string,
  options: UnderStoreOptions,
  dependencies: OpenUnderStoreDependencies,
): Promise<UnderStore> {
  const { name, scheme } = schemeOf(uri);
  const reader = new OptionReader(name, scheme.options, options, dependencies);
  const random = dependencies.random ?? new Random(Math.floor(Math.random() * 2 ** 32));
  return scheme.open({ uri, options: reader, environment: dependencies.environment, random, dependencies });
}

/** The canonical form of a mount's URI. Does no I/O; rejects a URI as `openUnderStore` does. */
export function normaliseUnderStoreUri(uri: string): string {
  return schemeOf(uri).scheme.normalise(uri);
}

/** Masks secrets so that the options can be shown and logged. */
export function redactUnderStoreOptions(uri: string, options: UnderStoreOptions): UnderStoreOptions {
  return redactOptions(schemeOf(uri).scheme.options, options);
}

function schemeOf(uri: string): { readonly name: string; readonly scheme: Scheme } {
  const written = /^([A-Za-z][A-Za-z0-9+.-]*):\/\//.exec(uri)?.[1]?.toLowerCase();
  const name = written !== undefined && azureSchemes.includes(written) ? "az" : written;
  const known = Object.keys(schemes);
  const all = known.map((each) => `${each}://`).join(", ");
  if (name === undefined)
    throw new HeadpondError("invalid", `${shownUri(uri)} is not a URI of a store: write one of ${all}`);
  const scheme = schemes[name];
  if (scheme !== undefined && known.includes(name)) return { name, scheme };
  const nearest = nearestName(name, known);
  const hint = nearest === undefined ? "" : `; do you mean ${nearest}://?`;
  throw new HeadpondError("unsupported", `${name}:// is no store that can be mounted; these can: ${all}${hint}`);
}

function normaliseWorkersUri(uri: string): string {
  if (/^workers:\/\/\/?$/i.test(uri)) return workersUri;
  const message = `${shownUri(uri)}: workers:// has no address, its files are on the workers of this cluster: write workers://`;
  throw new HeadpondError("invalid", message);
}

async function openWorkers({ options, dependencies }: Opening): Promise<UnderStore> {
  options.count("copies", copiesDefault, copiesMax);
  return new WorkersUnderStore(dependencies);
}

async function openLocal({ uri, options, random, dependencies }: Opening): Promise<UnderStore> {
  const { disk, logger } = dependencies;
  const links = options.oneOf("links", ["inside", "all"], "inside");
  const since = options.text("changeTimeSince") ?? "never";
  if (!/^(?:never|\d{1,15})$/.test(since)) {
    throw new HeadpondError("invalid", `option changeTimeSince is ${since}: write never, or milliseconds since 1970`);
  }
  const changeTimeSinceMs = since === "never" ? undefined : Number(since);
  const root = parseFileUri(uri);
  refuseOwnMount(root, "a file:// store");
  return LocalUnderStore.open({ root, links, changeTimeSinceMs, disk: foreignDisk(disk, root), random, logger });
}

async function openS3(opening: Opening): Promise<UnderStore> {
  const { uri, options, environment, dependencies } = opening;
  const { clock, logger, guard } = dependencies;
  // Loaded on demand, because importing the SDK takes 0.2 s.
  const { S3UnderStore } = await import("./s3/s3.ts");
  const settings = await readS3Settings(uri, options, { environment, clock });
  const metrics = underStoreMetrics(dependencies.metrics);
  // Amazon throttles per bucket, and a bucket has the same name at all its endpoints.
  const gate = requestGate(opening, s3Uri(settings), `s3 ${settings.endpoint ?? ""} ${settings.bucket}`);
  const partSizeBytes = options.sizeBytes("partSize", partSizeBytesDefault, partSizeBytesMin, partSizeBytesMax);
  const http = httpClient(dependencies, settings.requestsMax, { outbound: settings.outbound });
  return new S3UnderStore({ settings, partSizeBytes, gate, http, guard, clock, logger, metrics });
}

/** Reads settings from a bucket URI, `s3Options` and the standard AWS environment variables. */
export async function readS3Settings(
  uri: string,
  options: OptionReader,
  { environment, clock }: { readonly environment: Environment; readonly clock: Clock },
  requestTimeoutMs: number = requestTimeoutMsDefault,
): Promise<S3Settings> {
  const { bucket, prefix } = parseS3Uri(uri);
  const endpoint = endpointOf(
    options.text("endpoint") ?? environment["AWS_ENDPOINT_URL_S3"] ?? environment["AWS_ENDPOINT_URL"],
  );
  const readCredentials = async (): Promise<S3Credentials | undefined> => {
    const accessKeyId = (await options.secret("accessKeyId")) ?? environment["AWS_ACCESS_KEY_ID"];
    const secretAccessKey = (await options.secret("secretAccessKey")) ?? environment["AWS_SECRET_ACCESS_KEY"];
    const sessionToken = (await options.secret("sessionToken")) ?? environment["AWS_SESSION_TOKEN"];
    if ((accessKeyId === undefined) !== (secretAccessKey === undefined)) {
      throw new HeadpondError("invalid", "accessKeyId and secretAccessKey go together: give both, or neither");
    }
    if (accessKeyId === undefined || secretAccessKey === undefined) return undefined;
    return { accessKeyId, secretAccessKey, ...(sessionToken === undefined ? {} : { sessionToken }) };
  };
  const current = await rereading(clock, readCredentials);
  const first = await current();
  const region = options.text("region") ?? environment["AWS_REGION"] ?? environment["AWS_DEFAULT_REGION"];
  return {
    bucket,
    prefix,
    ...(region === undefined ? {} : { region }),
    ...(endpoint === undefined ? {} : { endpoint }),
    ...(options.text("pathStyle") === undefined ? {} : { pathStyle: options.boolean("pathStyle", true) }),
    ...(first === undefined ? {} : { credentials: async () => (await current()) ?? first }),
    anonymous: options.boolean("anonymous", false),
    checksums: options.boolean("checksums", true),
    requestTimeoutMs: options.durationMs("requestTimeout", requestTimeoutMs),
    requestsMax: requestsMaxOf(options),
    outbound: withAuthority(await options.outbound(), "AWS_CA_BUNDLE", environment["AWS_CA_BUNDLE"]),
  };
}

async function openGoogle(opening: Opening): Promise<UnderStore> {
  const { uri, options } = opening;
  const { clock } = opening.dependencies;
  const place = parseGoogleUri(uri);
  const endpoint = endpointOf(options.text("endpoint")) ?? googleEndpoint;
  const isAnonymous = options.boolean("anonymous", false);
  if (isAnonymous && options.text("credentials") !== undefined) {
    throw new HeadpondError("invalid", "options anonymous and credentials exclude each other: give one of them");
  }
  const userProject = options.text("userProject");
  const partSizeBytes = options.sizeBytes("partSize", partSizeBytesDefault, googlePartSizeBytesMin, partSizeBytesMax);
  const { GoogleObjects, googleRequestHooks } = await import("./google/objects.ts");
  const { googleTokens } = await import("./google/token.ts");
  const outbound = await options.outbound();
  const settings = {
    ...place,
    endpoint,
    ...(isAnonymous ? {} : { tokens: await googleTokens(clock, outbound, () => options.secret("credentials")) }),
    ...(userProject === undefined ? {} : { userProject }),
    isHierarchical: options.boolean("hierarchical", false),
  };
  return openObjectStore(opening, {
    uri: bucketUri("gs", place),
    prefix: place.prefix,
    throttlingScope: `${endpoint} ${place.bucket}`,
    hooks: googleRequestHooks(settings, clock),
    protocol: (requests) => new GoogleObjects(settings, requests, partSizeBytes),
  });
}

async function openAzure(opening: Opening): Promise<UnderStore> {
  const { uri, options, environment } = opening;
  const { clock } = opening.dependencies;
  const place = parseAzureUri(uri);
  const partSizeBytes = options.sizeBytes(
    "partSize",
    partSizeBytesDefault,
    azurePartSizeBytesMin,
    azurePartSizeBytesMax,
  );
  const { AzureBlobs, azureRequestHooks } = await import("./azure/blobs.ts");
  const { readAzureSettings } = await import("./azure/settings.ts");
  const settings = await readAzureSettings(place, options, endpointOf(options.text("endpoint")), environment, clock);
  return openObjectStore(opening, {
    uri: formatAzureUri(place),
    prefix: place.prefix,
    // Azure throttles per account.
    throttlingScope: settings.endpoint,
    hooks: azureRequestHooks(settings, clock),
    protocol: (requests) => new AzureBlobs({ settings, requests, partSizeBytes, clock }),
  });
}

type ObjectProvider = {
  readonly uri: string;
  readonly prefix: string;
  readonly throttlingScope: string;
  readonly hooks: Pick<ObjectRequestsDependencies, "authenticate" | "error">;
  readonly protocol: (requests: ObjectRequests) => ObjectProtocol;
};

async function openObjectStore(opening: Opening, provider: ObjectProvider): Promise<UnderStore> {
  const { options, dependencies } = opening;
  const { uri, prefix, throttlingScope, hooks } = provider;
  const { ObjectUnderStore } = await import("./object/object-store.ts");
  const requestTimeoutMs = options.durationMs("requestTimeout", requestTimeoutMsDefault);
  const gate = requestGate(opening, uri, throttlingScope);
  const http = httpClient(dependencies, requestsMaxOf(options), { outbound: await options.outbound() });
  const protocol = provider.protocol(new ObjectRequests({ gate, http, requestTimeoutMs, ...hooks }));
  const metrics = underStoreMetrics(dependencies.metrics);
  return new ObjectUnderStore({ uri, prefix, protocol, gate, requestTimeoutMs, logger: dependencies.logger, metrics });
}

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

async function openHeadpond(opening: Opening): Promise<UnderStore> {
  const { uri, options, dependencies } = opening;
  const { clock, logger, place: near } = dependencies;
  const place = parseClusterUri(uri);
  // By default, assume that the other cluster uses TLS if this one does, with a CA that both trust.
  const isLikeHere = options.oneOf("tls", ["on", "off"], "on") === "on";
  const [ca, serverName] = [await options.authority(), options.text("serverName")];
  if (ca === undefined ? serverName !== undefined : !isLikeHere) {
    throw new HeadpondError("invalid", "option serverName needs option ca, and ca cannot be used with tls=off");
  }
  const requestsMax = requestsMaxOf(options);
  const [{ connectThrough }, { HeadpondUnderStore }, { connectRemote }] = await Promise.all([
    import("../client/connect.ts"),
    import("./cluster/headpond.ts"),
    import("./cluster/remote.ts"),
  ]);
  const metrics = underStoreMetrics(dependencies.metrics);
  const requestTimeoutMs = options.durationMs("requestTimeout", requestTimeoutMsDefault);
  const token = await rereading(clock, () => options.secret("token"));
  const hasToken = (await token()) !== undefined;
  const remote = connectRemote({
    addresses: place.masters,
    ca,
    serverName,
    token: hasToken ? async () => (await token()) ?? "" : undefined,
    network: isLikeHere ? dependencies.network : undefined,
    guard: dependencies.guard,
    timeoutMs: requestTimeoutMs,
    clock,
    logger,
  });
  const { network } = remote;
  return new HeadpondUnderStore({
    place,
    remote,
    random: opening.random,
    client: connectThrough(remote, {
      clientName: "under store",
      clock,
      logger,
      network,
      ...(near === undefined ? {} : { place: near }),
    }),
    // Extra connections keep liveness probes from queueing behind the block reads that they check on.
    http: httpClient(dependencies, 2 * requestsMax, { parts: network.tls }),
    gate: requestGate(opening, formatClusterUri(place), place.masters.join()),
    clock,
    metrics,
    near,
    requestTimeoutMs,
  });
}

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
    import("./hub/client.ts"),
    import("./hub/hub.ts"),
    import("../io/hash/hash.ts"),
  ]);
  // The Hub limits requests per account or IP address, across all mounts.
  const account = token === undefined ? "" : digestHex("sha256", token);
  const gate = (budget: string): RequestGate => requestGate(opening, formatHubUri(place), `${endpoint} ${budget}`);
  const client = new HubClient({
    endpoint,
    ...(token === undefined ? {} : { token }),
    redirectHosts:
      options
        .text("redirectHosts")
        ?.toLowerCase()
        .match(/[^\s,*.][^\s,]*/g) ?? [],
    renewToken: () => options.secret("token"),
    gates: {
      questions: gate(`questions ${account}`),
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

export function requestsMaxOf(options: OptionReader): number {
  return options.count("requestsMax", requestLimitsDefault.requestsMax, requestsMaxLimit);
}

/** Stores with the same `place` share one request queue. */
function requestGate({ options, random, dependencies }: Opening, store: string, place: string): RequestGate {
  const metrics = underStoreMetrics(dependencies.metrics);
  const limits = { requestsMax: requestsMaxOf(options) };
  return new RequestGate({ clock: dependencies.clock, random, metrics, store, limits, place });
}

/** Each store has its own client, with one connection per allowed request, and closes it. */
function httpClient(
  { clock, threads, guard }: Pick<OpenUnderStoreDependencies, "clock" | "threads" | "guard">,
  requestsMax: number,
  servers: { readonly outbound: OutboundSettings | undefined } | { readonly parts: MutualTls | undefined },
): HttpClient {
  return new HttpClient({ clock, threads, guard, limits: { connectionsPerOriginMax: requestsMax }, ...servers });
}

/** `file:///a/b%20c` → `/a/b c`. */
export function parseFileUri(uri: string): string {
  const path = uri.slice("file://".length);
  if (!path.startsWith("/")) {
    throw new HeadpondError("invalid", `${shownUri(uri)} is not absolute: write file:///directory, with three slashes`);
  }
  const decoded = decodePart(uri, path);
  const names = decoded.split("/").filter((name) => name !== "" && name !== ".");
  if (names.includes("..") || decoded.includes("\0")) {
    throw new HeadpondError("invalid", `${shownUri(uri)}: the path must not have .. or NUL in it`);
  }
  return `/${names.join("/")}`;
}

function parseS3Uri(uri: string): { readonly bucket: string; readonly prefix: string } {
  return parseBucketUri(uri, "s3", "options accessKeyId and secretAccessKey");
}

function parseGoogleUri(uri: string): { readonly bucket: string; readonly prefix: string } {
  return parseBucketUri(uri, "gs", "option credentials");
}

function bucketUri(scheme: string, { bucket, prefix }: { readonly bucket: string; readonly prefix: string }): string {
  return prefix === "" ? `${scheme}://${bucket}` : `${scheme}://${bucket}/${prefix}`;
}

/** Parses `s3://bucket/some/prefix`. `secrets` names the options for credentials, for the error message. */
export function parseBucketUri(
  uri: string,
  scheme: string,
  secrets: string,
): { readonly bucket: string; readonly prefix: string } {
  const [, bucket = "", path = ""] = /^[a-z0-9]+:\/\/([^/]*)\/?(.*)$/is.exec(uri) ?? [];
  if (bucket.includes("@") || (bucket.includes(":") && path.includes("@"))) throw secretsInUri(scheme, secrets);
  if (!/^[A-Za-z0-9][A-Za-z0-9._-]{0,254}$/.test(bucket)) {
    throw new HeadpondError(
      "invalid",
      `${shownUri(uri)} does not name a bucket: write ${scheme}://bucket or ${scheme}://bucket/prefix`,
    );
  }
  const prefix = path.replace(/\/+$/, "");
  checkKey(prefix);
  return { bucket, prefix };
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

export function endpointOf(text: string | undefined): string | undefined {
  if (text === undefined) return undefined;
  const url = URL.parse(text);
  if (url === null || !/^https?:$/.test(url.protocol) || url.username !== "" || url.search !== "") {
    throw new HeadpondError("invalid", "option endpoint is not a URL: write http://host:port or https://host");
  }
  return url.href.replace(/\/$/, "");
}

function secretsInUri(scheme: string, instead: string): HeadpondError {
  return new HeadpondError(
    "invalid",
    `a ${scheme}:// URI of a mount is visible to all users: put credentials into ${instead}`,
  );
}

function decodePart(uri: string, text: string): string {
  try {
    return decodeURIComponent(text);
  } catch (error) {
    throw new HeadpondError("invalid", `${shownUri(uri)}: % must be followed by two hexadecimal digits of UTF-8`, {
      cause: error,
    });
  }
}

/** Quotes a URI for a message, masking the parts that may be secret. */
export function shownUri(uri: string): string {
  return JSON.stringify(
    uri
      // A password may contain slashes, as many AWS secret keys do.
      .replace(/[^/]*:(?!\/\/).*@/s, "@")
      .replace(/[^/]*@/g, "***@")
      .replace(/[?#].*$/s, "?***")
      .slice(0, 200),
  );
}
