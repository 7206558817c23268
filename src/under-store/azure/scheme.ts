/** The URI and the options of `az://` mounts. */

import { KiB, MiB } from "../../base/units.ts";
import { openObjectStore } from "../object/open-object-store.ts";
import type { Opening, Scheme } from "../scheme.ts";
import { endpointOf, partSizeBytesDefault, requestOptions } from "../scheme.ts";
import type { UnderStore } from "../under-store.ts";
import { azureOptions, formatAzureUri, parseAzureUri } from "./uri.ts";

/** Azure's maximum block size. */
const azurePartSizeBytesMax = 4000 * MiB;
const azurePartSizeBytesMin = 64 * KiB;

export const azureScheme: Scheme = {
  options: { ...azureOptions, partSize: "size", ...requestOptions },
  normalise: (uri) => formatAzureUri(parseAzureUri(uri)),
  open: openAzure,
};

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
  const { AzureBlobs, azureRequestHooks } = await import("./blobs.ts");
  const { readAzureSettings } = await import("./settings.ts");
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
