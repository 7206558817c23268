/** Decides whether a worker requests a block encoded and with which bases, and accounts for what that saves. */

import { isWorthEncoding, isWorthEncodingFromCluster } from "../../base/egress/encoding.ts";
import type { PriceLocation, PriceView } from "../../base/egress/prices.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Movement } from "../egress/meter.ts";
import type { Fill } from "../fill/fill.ts";
import type { BlockDecode, BlockDecoder } from "./block-decoder.ts";
import type { OfferedBases } from "./offered-bases.ts";

export type EncodedReadsDependencies = {
  readonly isOn: boolean;
  readonly prices: PriceView;
  /** This worker's region. */
  readonly self: PriceLocation;
  readonly bases: OfferedBases;
  readonly decoder: BlockDecoder;
  /** Encoding has kept these bytes off the link. */
  readonly onSaved: (saved: Movement) => void;
};

/** One request. The sender may still answer with plain bytes. */
export type EncodedRead = {
  readonly bases: readonly CachedFile[];
  /** Like `BlockDecoder.decode`. */
  readonly decode: (response: HttpClientResponse, order: Omit<BlockDecode, "bases" | "onSaved">) => Promise<Uint8Array>;
  /** Must be called when the request has ended. */
  release(): void;
};

export class EncodedReads {
  readonly #deps: EncodedReadsDependencies;

  constructor(dependencies: EncodedReadsDependencies) {
    this.#deps = dependencies;
  }

  /** `store`: the sender is the cluster behind the file's mount. Undefined if the block should arrive plain. */
  async begin(fill: Fill, { from, store }: Pick<Movement, "from" | "store">): Promise<EncodedRead | undefined> {
    const { isOn, prices, self, decoder, onSaved } = this.#deps;
    const isWorth = store ? isWorthEncodingFromCluster : isWorthEncoding;
    if (!isOn || !isWorth(prices.current, from, self)) return undefined;
    const { file } = fill;
    const { bases, release } = await this.#deps.bases.offer(file.id);
    const decode: EncodedRead["decode"] = (response, order) =>
      decoder.decode(response, {
        ...order,
        bases,
        onWireBytes: (bytes) => {
          fill.encodedBytes += bytes;
          order.onWireBytes(bytes);
        },
        onSaved: (bytes) => onSaved({ file: file.descriptor, from, store, bytes }),
      });
    return { bases, decode, release };
  }
}
