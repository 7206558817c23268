/** Maps the object named in an under store's change notification to a key of a mount. */

import { directoryOfRepository } from "../base/models/hub-layout.ts";
import { type HubRepository, parseHubUri } from "../base/models/hub-uri.ts";
import { parseAzureUri } from "./azure/uri.ts";
import { parseBucketUri } from "./scheme.ts";

export type ChangedObject =
  | { readonly store: "s3" | "gs"; readonly bucket: string; readonly key: string }
  | { readonly store: "az"; readonly account: string | undefined; readonly container: string; readonly key: string }
  | { readonly store: "hf"; readonly repository: HubRepository };

type Mounted = { readonly uri: string; readonly options: Readonly<Record<string, string>> };

/** Returns the key relative to the mount (`""` for its root), or undefined if the object is outside the mount. */
export function keyInMount({ uri, options }: Mounted, changed: ChangedObject): string | undefined {
  if (!uri.startsWith(`${changed.store}://`)) return undefined;
  switch (changed.store) {
    case "s3":
    case "gs": {
      const { bucket, prefix } = parseBucketUri(uri, changed.store, "");
      return bucket === changed.bucket ? keyBelow(prefix, changed.key) : undefined;
    }
    case "az": {
      const { container, host, prefix } = parseAzureUri(uri);
      const account = host?.split(".")[0] ?? options["accountName"];
      const isOther = changed.account !== undefined && account !== undefined && changed.account !== account;
      return container === changed.container && !isOther ? keyBelow(prefix, changed.key) : undefined;
    }
    case "hf": {
      const { repository } = parseHubUri(uri);
      const { kind, name } = changed.repository;
      if (repository === undefined) return directoryOfRepository({ kind, name });
      return repository.kind === kind && repository.name.toLowerCase() === name.toLowerCase() ? "" : undefined;
    }
    default:
      return changed satisfies never;
  }
}

/** Object stores represent a directory as a key with a trailing slash. */
function keyBelow(prefix: string, key: string): string | undefined {
  const plain = key.replace(/\/+$/, "");
  if (prefix === "" || plain === prefix) return plain.slice(prefix.length);
  return plain.startsWith(`${prefix}/`) ? plain.slice(prefix.length + 1) : undefined;
}
