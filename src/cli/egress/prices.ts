/** `egress prices`: the cost per GB and the bandwidth between locations. Defaults to the large clouds' list prices. */

import type { Command } from "commander";
import { defined } from "../../base/defined.ts";
import { defaultPrices, natSource, priceLists, zonesSource } from "../../base/egress/default-prices.ts";
import { formatDollars, parseDollarsPerGb, parseRate } from "../../base/egress/price-input.ts";
import {
  internet,
  isTrafficKind,
  type LinkPrice,
  matchesLocation,
  type PriceLocation,
  Prices,
} from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import { nearestName } from "../../base/nearest-name.ts";
import type { PriceState } from "../../client/connect.ts";
import { leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { changeLink, describePrice, type Ends, formatRate } from "./price-link.ts";

const patternShownMax = 44;

const examples =
  "\nLocations: aws/us-east-1, aws/us-*, aws/*, internet, or * for all. The most specific matching price applies.\n" +
  "<from> can also be `zones`, for traffic between the zones of a region, or `nat`, for the charge of its NAT gateway:\n" +
  "  headpond egress prices set nat 'aws/*' '$0.045/GiB'\n";

export function addEgressPrices(egress: Command, signal: AbortSignal): void {
  const prices = egress.command("prices").description("Manage the transfer prices between locations");
  leaf(prices, "ls", "List custom prices and the prices that apply to this cluster", "headpond egress prices --all", {
    isDefault: true,
  })
    .option("--all", "Also list the public prices of all clouds")
    .run(signal, async (context, flags) => {
      const state = await context.client().prices.state({ signal });
      const counted = pricesBetween(state);
      const document = { ...state, between: counted, inside: pricesInside(state), defaults: defaultPrices };
      context.output.result(document, () => show(context, state, counted, flags["all"] === true));
    });
  leaf(
    prices,
    "set",
    "Set a custom price, which overrides the public one",
    "headpond egress prices set aws/us-east-1 'gcp/*' 0.02 --rate 10Gbit/s",
  )
    .argument("<from>", "Source location or pattern")
    .argument("<to>", "Destination location or pattern")
    .argument("<dollars-per-gb>", "Price in dollars per GB")
    .option("--rate <rate>", "Bandwidth of the link, e.g. 10Gbit/s (default: unchanged)")
    .addHelpText("after", examples)
    .run(signal, async (context, flags, from: string, to: string, price: string) => {
      const dollarsPerGb = parseDollarsPerGb(price);
      const rate = flags["rate"] === undefined ? {} : { bytesPerSecond: parseRate(String(flags["rate"])) };
      const { link, before, state } = await changeLink(
        context.client().prices,
        from,
        to,
        (ends, before) => ({ set: [{ ...before, ...ends, dollarsPerGb, ...rate }] }),
        signal,
      );
      warnOfUnknownLocations(context, link, state.places);
      const set = { ...before, ...link, dollarsPerGb, ...rate };
      context.output.message({ ...set, version: state.version }, `${describePrice(set)}`);
    });
  leaf(prices, "rm", "Remove a custom price", "headpond egress prices rm aws/us-east-1 'gcp/*'")
    .argument("<from>", "Source location or pattern")
    .argument("<to>", "Destination location or pattern")
    .run(signal, async (context, _flags, from: string, to: string) => {
      const { link, before, state } = await changeLink(
        context.client().prices,
        from,
        to,
        (ends) => ({ remove: [ends] }),
        signal,
      );
      if (before === undefined) {
        throw new HeadpondError("not-found", `no price of yours is set from ${link.from} to ${link.to}`);
      }
      context.output.message(
        { removed: before, version: state.version },
        `${link.from} > ${link.to} has no price of yours any more`,
      );
    });
  leaf(egress, "routing", "Show or set whether loads prefer low cost or speed", "headpond egress routing speed", {
    details:
      "With `cost`, the default, each zone reads the origin where that is cheaper than traffic between zones. " +
      "With `speed`, the zones of a region share one origin read, which helps if the origin is the bottleneck.",
  })
    .argument("[preference]", "cost or speed")
    .run(signal, async (context, _flags, text: string | undefined) => {
      const { prices: list } = context.client();
      const state = await (text === undefined
        ? list.state({ signal })
        : list.change({ routing: parseRouting(text) }, { signal }));
      const { routing = "cost" } = state;
      if (text !== undefined && routing !== parseRouting(text)) {
        throw new HeadpondError(
          "unsupported",
          "the leader's release does not support this setting: upgrade the masters",
        );
      }
      context.output.message({ routing }, `loads prefer ${routing === "cost" ? "low cost" : "speed"}`);
    });
  leaf(prices, "reset", "Remove all custom prices", "headpond egress prices reset").run(signal, async (context) => {
    const { links, version } = await context.client().prices.state({ signal });
    const state = await context.client().prices.change({ reset: true, ifVersion: version }, { signal });
    context.output.message(
      { removed: links, version: state.version },
      `${links.length} prices of yours are gone; the public ones count`,
    );
  });
}

function parseRouting(text: string): "cost" | "speed" {
  const typed = text.trim().toLowerCase();
  if (typed === "cost" || typed === "speed") return typed;
  throw new HeadpondError(
    "invalid",
    `${JSON.stringify(text.slice(0, 80))} is not a routing preference: use cost or speed`,
  );
}

/** A pattern that matches no location is accepted, since one may be added later, but it may be a typo. */
function warnOfUnknownLocations(context: Context, { from, to }: Ends, places: readonly string[]): void {
  for (const pattern of [from, to]) {
    if (
      pattern === internet ||
      isTrafficKind(pattern) ||
      places.some((place) => matchesLocation(pattern, place as PriceLocation))
    )
      continue;
    const nearest = nearestName(pattern, places);
    const hint = nearest === undefined ? "" : `; do you mean ${nearest}?`;
    context.output.note(`no worker and no under store of this cluster is in ${pattern}${hint}`);
  }
}

/** `unknown`: the table has no price, and `dollarsPerGb` is 0. */
type Counted = LinkPrice & { readonly own: boolean; readonly unknown?: true };

/** Returns the effective price between each pair of the cluster's locations. */
function pricesBetween({ version, links, places }: PriceState): readonly Counted[] {
  const prices = new Prices({ version, links });
  return places.flatMap((from) =>
    places.flatMap((to) => {
      const a = from as PriceLocation;
      const b = to as PriceLocation;
      if (from === to) return [];
      const bytesPerSecond = prices.bytesPerSecond(a, b);
      const source = prices.linkOf(a, b);
      return [
        {
          from,
          to,
          dollarsPerGb: prices.dollarsPerGb(a, b),
          ...defined({ bytesPerSecond }),
          own: links.some((link) => link.from === source?.from && link.to === source.to),
          ...(prices.price(a, b, "region") === undefined ? { unknown: true as const } : {}),
        },
      ];
    }),
  );
}

/** Returns the zone and NAT prices that apply to the cluster's regions. */
function pricesInside({ version, links, places, zoned = [] }: PriceState): readonly Counted[] {
  const prices = new Prices({ version, links });
  const pairs = [...zoned.map((to) => ({ from: zonesSource, to })), ...places.map((to) => ({ from: natSource, to }))];
  return pairs.flatMap(({ from, to }) => {
    const link = prices.linkOf(from, to as PriceLocation);
    return link === undefined ? [] : [{ ...link, to, own: links.includes(link) }];
  });
}

function show(context: Context, state: PriceState, counted: readonly Counted[], isAll: boolean): void {
  const { output } = context;
  const table = (rows: readonly (LinkPrice & { readonly by: string; readonly unknown?: true })[]): void =>
    output.table(rows, [
      { title: "FROM", value: ({ from }) => shortened(from) },
      { title: "TO", value: ({ to }) => shortened(to) },
      {
        title: "A GB",
        value: ({ dollarsPerGb, unknown }) => (unknown ? "unknown" : formatDollars(dollarsPerGb)),
        align: "right",
      },
      { title: "RATE", value: ({ bytesPerSecond }) => formatRate(bytesPerSecond), align: "right" },
      { title: "BY", value: ({ by }) => by },
    ]);
  const own = state.links.map((link) => ({ ...link, by: "you" }));
  const notable = [...counted, ...pricesInside(state)].filter(
    ({ from, dollarsPerGb, bytesPerSecond, unknown }) =>
      dollarsPerGb > 0 || bytesPerSecond !== undefined || (unknown && from !== internet),
  );
  if (isAll) {
    const listed = priceLists.flatMap(({ cloud, readOn, links }) =>
      links.map((link) => ({ ...link, by: `${cloud}, ${readOn}` })),
    );
    table([...own, ...listed]);
    return;
  }
  if (own.length > 0) table(own);
  if (notable.length > 0) {
    if (own.length > 0) {
      output.line();
      output.line("between the places of this cluster:");
    }
    table(notable.map((link) => ({ ...link, by: link.own ? "you" : link.unknown ? "-" : "public price" })));
  }
  if (state.places.includes(internet)) {
    output.note(
      "the location of some under stores is unknown (`headpond mounts`): their traffic has no price until the mount has the option place=",
    );
  }
  if (own.length + notable.length === 0) {
    output.line(
      `nothing costs anything between the places of this cluster: ${state.places.join(", ") || "it has none yet"}`,
    );
    output.line("a worker's place is worker.place, an under store's the option place=aws/us-east-1 of its mount");
  }
}

/** Some public prices list thirty region patterns. */
function shortened(pattern: string): string {
  return pattern.length <= patternShownMax ? pattern : `${pattern.slice(0, patternShownMax - 1)}…`;
}
