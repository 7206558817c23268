/**
 * Opens the shared store named by `journal.zookeeper.store`: `file:///directory`, `gs://bucket/prefix`, or
 * `s3://bucket/prefix` with the same options, secret references and environment variables as a mount.
 */

import { HeadpondError } from "../../base/errors.ts";
import { nearestName } from "../../base/nearest-name.ts";
import { Random } from "../../base/random.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import type { Metrics } from "../../io/metrics.ts";
import { googleTokens } from "../../under-store/google/token.ts";
import { parseFileUri } from "../../under-store/local/scheme.ts";
import { type Environment, OptionReader, type OptionTable } from "../../under-store/options.ts";
import { requestsMaxOf } from "../../under-store/requests/connections.ts";
import { readS3Settings, s3Options } from "../../under-store/s3/scheme.ts";
import { endpointOf, parseBucketUri, requestOptions, shownUri } from "../../under-store/scheme.ts";
import { SharedDirectory, sharedDirectoryLimitsDefault } from "./shared-directory.ts";
import type { SharedStore } from "./shared-store.ts";

export type SharedStoreOptions = Readonly<Record<string, string>>;

export type OpenSharedStoreDependencies = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly metrics: Metrics;
  /** Variables that options may refer to (`env:NAME`), and that S3's usual names are looked up in. */
  readonly environment: Environment;
  readonly random?: Random;
};

type Opening = {
  readonly uri: string;
  readonly options: OptionReader;
  readonly dependencies: OpenSharedStoreDependencies;
};

type Scheme = { readonly options: OptionTable; readonly open: (opening: Opening) => Promise<SharedStore> };

const { partSize: _, ...bucketOptions } = s3Options;

const schemes: Readonly<Record<string, Scheme>> = {
  file: { options: { mount: "text", requestTimeout: "duration" }, open: openDirectory },
  s3: { options: bucketOptions, open: openBucket },
  gs: {
    options: { endpoint: "text", anonymous: "boolean", ...requestOptions },
    open: openGoogleBucket,
  },
};

/** Slots are small, so a response that takes longer is presumably lost. */
const requestTimeoutMsDefault = 4000;

/**
 * Throws `invalid` for a bad URI or option, `unsupported` for an unknown scheme or a file system without the required
 * guarantees, and `not-found` for a missing directory. Sends no request to a bucket.
 */
export async function openSharedStore(
  uri: string,
  options: SharedStoreOptions,
  dependencies: OpenSharedStoreDependencies,
): Promise<SharedStore> {
  const { name, scheme } = schemeOf(uri);
  return scheme.open({ uri, options: new OptionReader(name, scheme.options, options, dependencies), dependencies });
}

async function openDirectory({ uri, options, dependencies }: Opening): Promise<SharedStore> {
  const { disk, clock, logger } = dependencies;
  const callTimeoutMs = options.durationMs("requestTimeout", sharedDirectoryLimitsDefault.callTimeoutMs);
  const trusted = options.oneOf("mount", ["checked", "trusted"], "checked") === "trusted";
  return SharedDirectory.open({ root: parseFileUri(uri), disk, clock, logger, trusted, limits: { callTimeoutMs } });
}

async function openBucket({ uri, options, dependencies }: Opening): Promise<SharedStore> {
  const { disk, clock, logger, metrics, environment } = dependencies;
  const { SharedS3Bucket } = await import("./s3-bucket.ts");
  const settings = await readS3Settings(uri, options, { environment, clock }, requestTimeoutMsDefault);
  return new SharedS3Bucket({ settings, disk, clock, logger, metrics, random: randomOf(dependencies) });
}

async function openGoogleBucket({ uri, options, dependencies }: Opening): Promise<SharedStore> {
  const { disk, clock, metrics } = dependencies;
  const place = parseBucketUri(uri, "gs", "a file that GOOGLE_APPLICATION_CREDENTIALS names");
  const endpoint = endpointOf(options.text("endpoint")) ?? "https://storage.googleapis.com";
  const requestTimeoutMs = options.durationMs("requestTimeout", requestTimeoutMsDefault);
  const requestsMax = requestsMaxOf(options);
  const isAnonymous = options.boolean("anonymous", false);
  const { SharedGoogleBucket } = await import("./google-bucket.ts");
  const outbound = await options.outbound();
  const tokens = isAnonymous ? {} : { tokens: await googleTokens(clock, outbound) };
  const settings = { ...place, endpoint, ...tokens, requestTimeoutMs, requestsMax, outbound };
  return new SharedGoogleBucket({ settings, disk, clock, metrics, random: randomOf(dependencies) });
}

function randomOf({ random }: OpenSharedStoreDependencies): Random {
  return random ?? new Random(Math.floor(Math.random() * 2 ** 32));
}

function schemeOf(uri: string): { readonly name: string; readonly scheme: Scheme } {
  const known = Object.keys(schemes);
  const all = known.map((each) => `${each}://`).join(", ");
  const name = /^([A-Za-z][A-Za-z0-9+.-]*):\/\//.exec(uri)?.[1]?.toLowerCase();
  if (name === undefined) {
    throw new HeadpondError("invalid", `${shownUri(uri)} is not a URI of a shared store: write one of ${all}`);
  }
  const scheme = schemes[name];
  if (scheme !== undefined && known.includes(name)) return { name, scheme };
  const nearest = nearestName(name, known);
  const hint = nearest === undefined ? "" : `; do you mean ${nearest}://?`;
  throw new HeadpondError("unsupported", `${name}:// cannot keep a shared journal; these can: ${all}${hint}`);
}
