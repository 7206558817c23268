/** Builds the indexes of layers, and the connections to the workers that read layers. */

import { locationOfPlace } from "../../base/egress/prices.ts";
import { HttpClient } from "../../io/http/client.ts";
import { nodeHeader } from "../../rpc/access-updates.ts";
import { BlobOwners, type BlobRequest } from "../../rpc/blob-owners.ts";
import type { BaseParts } from "../state/make-state.ts";
import { locationOfMount } from "../state/mount-options.ts";
import type { WorkerParts } from "../workers/make-workers.ts";
import { LayerIndexes } from "./layer-indexes.ts";

export type LayerParts = ReturnType<typeof makeLayers>;

export function makeLayers(parts: BaseParts & WorkerParts) {
  const { namespace, registry, stores, network, nodeToken, clock, lifecycle } = parts;
  const http = new HttpClient({
    clock,
    clusterTls: network.tls,
    headers: nodeToken === undefined ? {} : { [nodeHeader]: nodeToken },
  });
  lifecycle.closing.addEventListener("abort", () => void http.close(), { once: true });
  /** Those in the registry's own region, or else in the largest: loads are most likely to read the registry there. */
  const workers = ({ mountId }: BlobRequest) => {
    const mount = namespace.mountWithSecrets(mountId);
    const all = registry.live().map(({ address }) => address);
    const near = all.filter(({ place }) => mount !== undefined && locationOfPlace(place) === locationOfMount(mount));
    const domains = Map.groupBy(near.length > 0 ? near : all, ({ place }) => registry.domains.of(place));
    return [...domains].sort(([a, one], [b, other]) => other.length - one.length || (a < b ? -1 : 1))[0]?.[1] ?? [];
  };
  const blobOwners = new BlobOwners({ http, clock, workers });
  const layerIndexes = new LayerIndexes({ ...parts, owners: blobOwners });
  stores.indexWith(
    (mountId) =>
      (...asked) =>
        layerIndexes.get(mountId, ...asked),
  );
  return { blobOwners, layerIndexes };
}
