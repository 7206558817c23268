/**
 * Reads and changes the price table. The leader serializes changes, so concurrent edits of different links both apply.
 */

import { defined } from "../../base/defined.ts";
import { checkDollarsPerGb, parseLocationPattern, parsePriceSource } from "../../base/egress/price-input.ts";
import { type LinkPrice, locationOfPlace, ownNetwork, type PriceTable } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import { type PriceChange, priceLinksMax } from "../../rpc/price-schemas.ts";
import { type PriceStore, pricesSetting } from "../egress/price-store.ts";
import type { Leadership } from "../leader/leadership.ts";
import { locationOfMount } from "../state/mount-options.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

export type PriceServiceDependencies = {
  readonly leadership: Pick<Leadership, "mounts" | "proposer">;
  readonly registry: Pick<WorkerRegistry, "all" | "domains">;
  readonly store: PriceStore;
};

export class PriceService {
  readonly #deps: PriceServiceDependencies;

  constructor(dependencies: PriceServiceDependencies) {
    this.#deps = dependencies;
  }

  async prices(): Promise<Reply<"prices">> {
    return this.#state();
  }

  /** Idempotent. Throws `invalid`, or `version-mismatch` if `ifVersion` is not the table's version. */
  async change(request: Request<"changePrices">): Promise<Reply<"changePrices">> {
    const { leadership, store } = this.#deps;
    const change = checked(request);
    await leadership.proposer.alone(async (propose) => {
      const table = store.table();
      const links = changedLinks(table.links, change);
      const routing = request.routing ?? table.routing ?? "cost";
      if (JSON.stringify(links) === JSON.stringify(table.links) && routing === (table.routing ?? "cost")) return;
      if (change.ifVersion !== undefined && change.ifVersion !== table.version) {
        throw new HeadpondError(
          "version-mismatch",
          `the prices were changed concurrently: they have version ${table.version}, not ${change.ifVersion}`,
          { details: { version: table.version } },
        );
      }
      if (links.length > priceLinksMax) {
        throw new HeadpondError(
          "invalid",
          `${links.length} links have a price, more than ${priceLinksMax}: use patterns`,
        );
      }
      const next: PriceTable = { version: table.version + 1, links, ...(routing === "cost" ? {} : { routing }) };
      const timeMs = leadership.proposer.nowMs();
      await propose({ kind: "set-setting", key: pricesSetting, value: JSON.stringify(next), timeMs });
    });
    return this.#state();
  }

  #state(): Reply<"prices"> {
    const { leadership, registry, store } = this.#deps;
    const regions = new Set([...registry.all()].map(({ address }) => locationOfPlace(address.place)));
    const stores = leadership.mounts().map((mount) => ({ mount: mount.path, from: locationOfMount(mount) }));
    const { version, links, routing } = store.table();
    const zoned = [...registry.domains.zoned];
    // A cluster without configured locations has no use for prices.
    const located = [...regions].filter((region) => region !== ownNetwork);
    const unpriced = stores.filter(({ from }) =>
      located.some((to) => store.current.price(from, to, "store") === undefined),
    );
    return {
      version,
      links: [...links],
      places: [...new Set([...regions, ...stores.map(({ from }) => from)])].sort(),
      ...defined({ routing }),
      ...(zoned.length === 0 ? {} : { zoned }),
      ...(unpriced.length === 0 ? {} : { unpriced }),
    };
  }
}

/** Validates a change and normalizes its patterns. Throws `invalid`. */
function checked({
  set = [],
  remove = [],
  reset,
  ifVersion,
}: PriceChange): PriceChange & Required<Pick<PriceChange, "set" | "remove">> {
  return {
    set: set.map(({ from, to, dollarsPerGb, bytesPerSecond }) => {
      if (bytesPerSecond !== undefined && !(Number.isFinite(bytesPerSecond) && bytesPerSecond > 0)) {
        throw new HeadpondError(
          "invalid",
          `${from} > ${to}: the bandwidth must be greater than 0 bytes per second, not ${bytesPerSecond}`,
        );
      }
      return {
        from: parsePriceSource(from),
        to: parseLocationPattern(to),
        dollarsPerGb: checkDollarsPerGb(dollarsPerGb),
        ...defined({ bytesPerSecond }),
      };
    }),
    remove: remove.map(({ from, to }) => ({ from: parsePriceSource(from), to: parseLocationPattern(to) })),
    ...defined({ reset, ifVersion }),
  };
}

function changedLinks(
  links: readonly LinkPrice[],
  { set, remove, reset }: Pick<ReturnType<typeof checked>, "set" | "remove" | "reset">,
): LinkPrice[] {
  const byEnds = new Map((reset === true ? [] : links).map((link) => [`${link.from}>${link.to}`, link]));
  for (const { from, to } of remove) byEnds.delete(`${from}>${to}`);
  for (const link of set) byEnds.set(`${link.from}>${link.to}`, link);
  return [...byEnds.values()];
}
