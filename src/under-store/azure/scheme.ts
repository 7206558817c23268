/** The URI and the options of `az://` mounts. */

import { HeadpondError } from "../../base/errors.ts";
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
  options: { ...azureOptions, partSize: "size", encryptionScope: "text", ...requestOptions },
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
  const encryptionScope = options.text("encryptionScope");
  if (encryptionScope !== undefined && !/^[a-z0-9-]{3,63}$/i.test(encryptionScope)) {
    throw new HeadpondError("invalid", "option encryptionScope must be a name of 3 to 63 letters, digits and hyphens");
  }
  const account = await readAzureSettings(place, options, endpointOf(options.text("endpoint")), environment, clock);
  const settings = { ...account, encryptionScope };
  return openObjectStore(opening, {
    uri: formatAzureUri(place),
    prefix: place.prefix,
    // Azure throttles per account.
    throttlingScope: settings.endpoint,
    hooks: azureRequestHooks(settings, clock),
    protocol: (requests) => new AzureBlobs({ settings, requests, partSizeBytes, clock }),
  });
}
