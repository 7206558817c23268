/**
 * Which processors and memory are near a worker's network cards, on a machine of several NUMA nodes: bytes that cross to another node take the narrow way between
 * processors. Threads that move bytes get a seat on the node of a card, buffers are dealt out to these nodes, and a connection goes to what is near its card.
 *
 * Where the system does not tell, or has one node, nothing is placed. What it tells is in sysfs (the kernel's Documentation/ABI: `sysfs-bus-pci`,
 * `sysfs-devices-node`, `sysfs-class-net`).
 */

import { lookup } from "node:dns/promises";
import fs from "node:fs";
import net from "node:net";
import os from "node:os";
import { join } from "node:path";
import { type SystemCalls, systemCalls } from "./system-calls.ts";

/** The processors that a thread keeps to. It can be posted. */
export type Seat = { readonly node: number; readonly processors: readonly number[] };
type Seated = { readonly seat: Seat | undefined };

/** Where the system tells of itself. */
export type Machine = {
  /** What `sys` and `proc` lie in. */
  readonly root: string;
  readonly interfaces: () => NodeJS.Dict<readonly Pick<os.NetworkInterfaceInfo, "address" | "cidr">[]>;
};

type Card = { readonly node: number; readonly address: string; readonly network: net.BlockList };

const thisMachine: Machine = { root: "/", interfaces: os.networkInterfaces };
/** A thread on another node is taken when the near ones have two connections more. */
const farLoad = 1.5;
/** A VLAN on a bridge on a bond. */
const layersMax = 4;

export class CardNodes {
  static readonly none = new CardNodes([], [], undefined);
  /** One for each node that has a card. */
  readonly seats: readonly Seat[];
  readonly #cards: readonly Card[];
  readonly #calls: SystemCalls | undefined;

  private constructor(seats: readonly Seat[], cards: readonly Card[], calls: SystemCalls | undefined) {
    this.seats = seats;
    this.#cards = cards;
    this.#calls = calls;
  }

  /** `hosts`: names or addresses of the machine's own cards. Those that are none are left out; never rejects. */
  static async find(hosts: readonly string[], machine: Machine = thisMachine): Promise<CardNodes> {
    const calls = await systemCalls();
    const nodes = usableNodes(machine.root);
    if (calls === undefined || nodes.length < 2) return CardNodes.none;
    const found = await Promise.all(hosts.map((host) => lookup(host, { all: true }).catch(() => [])));
    const addresses = new Set(found.flat().map(({ address }) => address));
    const cards = cardsOf(addresses, machine).filter((card) => nodes.some(({ node }) => node === card.node));
    const seats = nodes.filter(({ node }) => cards.some((card) => card.node === node));
    return new CardNodes(seats, cards, calls);
  }

  /** Of the card that has the address, or whose network has it. Undefined: that is not known, or the cards of that network are on several nodes. */
  nodeOf(host: string | undefined): number | undefined {
    if (this.#cards.length === 0 || host === undefined) return undefined;
    const address = host.replace(/^\[|\]$/g, "").replace(/^::ffff:(?=.*\.)/i, "");
    const own = this.#cards.find((card) => card.address === address);
    if (own !== undefined || net.isIP(address) === 0) return own?.node;
    const [first, ...rest] = this.#cards.filter(({ network }) => network.check(address, familyOf(address)));
    return rest.every(({ node }) => node === first?.node) ? first?.node : undefined;
  }

  /**
   * For one more thread of a kind that has `threadsMax`: on `wanted` if there is room. The nodes share them evenly, and none has more than half of its
   * processors' worth: further threads have no seat, so that a small node does not bound a fast card.
   */
  seatBeside(threads: readonly Seated[], threadsMax: number, wanted?: number): Seat | undefined {
    const takenOf = ({ node }: Seat): number => threads.filter(({ seat }) => seat?.node === node).length;
    const share = Math.ceil(threadsMax / this.seats.length);
    const free = this.seats.filter((seat) => takenOf(seat) < Math.min(share, seat.processors.length / 2));
    return free.find(({ node }) => node === wanted) ?? free.sort((a, b) => takenOf(a) - takenOf(b))[0];
  }

  /** Gives the buffer with that number a node, in turn, before its memory is touched. Returns the node. */
  settle(buffer: Uint8Array, number: number): number | undefined {
    const node = this.seats[number % this.seats.length]?.node;
    // Containers may forbid it. Then its pages come from the node of the thread that fills it first, which is that one as a rule.
    if (node !== undefined) this.#calls?.preferNode(buffer, node);
    return node;
  }
}

/** `node`: undefined where any will do. */
export function isNear(seat: Seat | undefined, node: number | undefined): boolean {
  return node === undefined || seat?.node === node;
}

/** The thread for one more connection by a card of that node. Undefined: there is none at all. */
export function leastBusy<Thread extends Seated & { readonly load: number }>(
  threads: readonly Thread[],
  node: number | undefined,
): Thread | undefined {
  const weightOf = ({ load, seat }: Thread): number => load + (isNear(seat, node) ? 0 : farLoad);
  let least = threads[0];
  for (const thread of threads) if (weightOf(thread) < weightOf(least as Thread)) least = thread;
  return least;
}

/** Those with processors that this process may use: a container may have few. */
function usableNodes(root: string): Seat[] {
  const allowed = new Set(numbersOf(/^Cpus_allowed_list:(.*)$/m.exec(textOf(root, "proc/self/status"))?.[1] ?? ""));
  const nodes = join(root, "sys/devices/system/node");
  return numbersOf(textOf(nodes, "has_cpu"))
    .map((node) => {
      const processors = numbersOf(textOf(nodes, `node${node}/cpulist`)).filter((one) => allowed.has(one));
      return { node, processors };
    })
    .filter(({ processors }) => processors.length > 0);
}

function cardsOf(addresses: ReadonlySet<string>, { root, interfaces }: Machine): Card[] {
  return Object.entries(interfaces()).flatMap(([name, all = []]) =>
    all.flatMap(({ address, cidr }) => {
      if (!addresses.has(address) || cidr === null) return [];
      // A further address of a card may have a label: eth0:1.
      const [node, ...others] = new Set(nodesBelow(join(root, "sys/class/net", name.replace(/:.*/, "")), layersMax));
      if (node === undefined || others.length > 0) return [];
      const network = new net.BlockList();
      network.addSubnet(address, Number(cidr.split("/")[1]), familyOf(address));
      return [{ node, address, network }];
    }),
  );
}

/** Of the card itself, or of those that a bond, bridge or VLAN lies on. */
function nodesBelow(card: string, layers: number): number[] {
  // A virtio card lies in the PCI device that has the node; -1: the firmware does not tell.
  const told = textOf(card, "device/numa_node") || textOf(card, "device/../numa_node");
  if (told !== "") return Number(told) >= 0 ? [Number(told)] : [];
  if (layers === 0 || !fs.existsSync(card)) return [];
  const lower = fs.readdirSync(card).filter((name) => name.startsWith("lower_"));
  return lower.flatMap((name) => nodesBelow(join(card, name), layers - 1));
}

/** Of a list as the kernel writes it: `0-3,8`. */
function numbersOf(list: string): number[] {
  return [...list.matchAll(/([0-9]+)(?:-([0-9]+))?/g)].flatMap(([, first, last = first]) =>
    Array.from({ length: Number(last) - Number(first) + 1 }, (_, i) => Number(first) + i),
  );
}

function familyOf(address: string): "ipv4" | "ipv6" {
  return net.isIPv6(address) ? "ipv6" : "ipv4";
}

/** Empty where there is no such file. Not by `join`: the kernel has to follow links before `..`. */
function textOf(directory: string, name: string): string {
  try {
    return fs.readFileSync(`${directory}/${name}`, "utf8").trim();
  } catch {
    return "";
  }
}
