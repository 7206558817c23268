/** The URI and the options of `gs://` mounts. */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { GiB, KiB } from "../../base/units.ts";
import { openObjectStore } from "../object/open-object-store.ts";
import type { OptionTable } from "../options.ts";
import type { Opening, Scheme } from "../scheme.ts";
import { bucketUri, endpointOf, parseBucketUri, partSizeBytesDefault, requestOptions } from "../scheme.ts";
import type { UnderStore } from "../under-store.ts";

const googleOptions: OptionTable = {
  endpoint: "text",
  credentials: "secret",
  anonymous: "boolean",
  userProject: "text",
  kmsKey: "text",
  hierarchical: "boolean",
  partSize: "size",
  ...requestOptions,
};

const googleEndpoint = "https://storage.googleapis.com";
/** Google's minimum for all chunks but the last. */
const googlePartSizeBytesMin = 256 * KiB;
const googlePartSizeBytesMax = 5 * GiB;

export const googleScheme: Scheme = {
  options: googleOptions,
  normalise: (uri) => bucketUri("gs", parseGoogleUri(uri)),
  open: openGoogle,
};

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
  const kmsKey = options.text("kmsKey");
  if (kmsKey !== undefined && !/^projects\/[^/]+\/locations\/[^/]+\/keyRings\/[^/]+\/cryptoKeys\/[^/]+$/.test(kmsKey)) {
    throw new HeadpondError(
      "invalid",
      "option kmsKey must have the form projects/P/locations/L/keyRings/R/cryptoKeys/K",
    );
  }
  const partSizeBytes = options.sizeBytes(
    "partSize",
    partSizeBytesDefault,
    googlePartSizeBytesMin,
    googlePartSizeBytesMax,
  );
  const { GoogleObjects, googleRequestHooks } = await import("./objects.ts");
  const { googleTokens } = await import("./token.ts");
  const outbound = await options.outbound();
  const settings = {
    ...place,
    endpoint,
    ...(isAnonymous ? {} : { tokens: await googleTokens(clock, outbound, () => options.secret("credentials")) }),
    ...defined({ userProject, kmsKey }),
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

function parseGoogleUri(uri: string): { readonly bucket: string; readonly prefix: string } {
  return parseBucketUri(uri, "gs", "option credentials");
}
