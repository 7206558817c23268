/**
 * Hosts with rate-limited links, for distribution tests: one network namespace per host, one bridge per region, and a
 * link from each region to the first. Needs Linux and root; inside `runInNamespaces` only.
 *
 * Rates refer to TCP payload; shaping adds the header overhead. Egress is shaped inside the host, so that sockets see
 * backpressure, and ingress at the bridge port, with a short queue that drops. As with segmentation offload, several
 * packets travel as one, or they would take half of the CPU time. Addresses are resolved in advance, because all
 * namespaces share the kernel's neighbor table and three dozen hosts overflow it. Congestion control is cubic. Links
 * can be slowed, made lossy or cut, but not delayed: not every kernel has netem.
 *
 * The program itself, and hosts without a rate, are on the first bridge without limits.
 */

import { spawnSync } from "node:child_process";
import { existsSync, readFileSync, writeFileSync } from "node:fs";

export type ShapedHost = {
  /** Short: interfaces are named after it. */
  readonly name: string;
  /** From 0; the first one if absent. */
  readonly region?: number;
  /** Both directions, unless the other one is given; absent: no limit. */
  readonly bytesPerSecond?: number;
  readonly downBytesPerSecond?: number;
};

export type ShapedNetworkOptions = {
  readonly hosts: readonly ShapedHost[];
  /** Rate of each region's link to the first one. Required with more than one region. */
  readonly regionLinkBytesPerSecond?: number;
};

const bridgeTables = "/proc/sys/net/bridge/bridge-nf-call-iptables";
const prefixLength = 16;
const frameBytes = 1514;
/** Payload of a full frame, given TCP's timestamp option. */
const payloadBytes = 1448;
const headerBytes = frameBytes - payloadBytes;
/** A port's burst. With less, the timer's granularity affects the rate. */
const burstSeconds = 0.002;
const burstBytesMin = 16 * 1024;
/** Offloaded segments are at most half of a port's burst, because a longer one would be split again. */
const segmentShare = 0.5;
const queueSeconds = 0.02;
const queueBytesPerSender = 12 * 1024;
/** Inside a host nothing is dropped: its sockets stop before. */
const egressQueueBytes = 8 * 1024 * 1024;

export class ShapedNetwork {
  readonly #hosts: ReadonlyMap<string, { readonly host: ShapedHost; readonly address: string; readonly mac: string }>;
  readonly #regions: number;
  readonly #senders: number;
  /** `from>to`, by name. */
  readonly #cuts = new Set<string>();
  readonly #losses = new Map<string, number>();

  private constructor({ hosts }: ShapedNetworkOptions) {
    this.#senders = hosts.length;
    this.#regions = 1 + Math.max(0, ...hosts.map(({ region = 0 }) => region));
    this.#hosts = new Map(
      hosts.map((host, index) => {
        const parts = [host.region ?? 0, index + 10];
        const mac = `02:00:00:00:${parts.map((part) => part.toString(16).padStart(2, "0")).join(":")}`;
        return [host.name, { host, address: `198.18.${parts.join(".")}`, mac }];
      }),
    );
  }

  static create(options: ShapedNetworkOptions): ShapedNetwork {
    const network = new ShapedNetwork(options);
    network.#layOut(options.regionLinkBytesPerSecond);
    return network;
  }

  address(name: string): string {
    return this.#of(name).address;
  }

  /** The program's own. */
  get ownAddress(): string {
    return "198.18.0.1";
  }

  /** The addresses of all hosts of a region. */
  rangeOf(region: number): string {
    return `198.18.${region}.0/24`;
  }

  /** The port of a region's own bridge through which everything from elsewhere comes in. */
  entryOf(region: number): string {
    return downlinkOf(region);
  }

  /** The command prefix for running on that host. */
  prefix(name: string): readonly string[] {
    this.#of(name);
    return ["ip", "netns", "exec", name];
  }

  /** The same link at another rate, from now on. */
  shape(name: string, bytesPerSecond: number, downBytesPerSecond = bytesPerSecond): void {
    const burst = burstBytes(bytesPerSecond);
    run("ip", ["-n", name, "link", "set", "eth0", "gso_max_size", String(Math.round(burst * segmentShare))]);
    run("tc", ["-n", name, ...shapeOf("eth0", bytesPerSecond, egressQueueBytes, burst)]);
    run("tc", shapeOf(portOf(name), downBytesPerSecond, this.#queueBytes(downBytesPerSecond)));
  }

  /** A link as fast as the machine. */
  unshape(name: string): void {
    run("tc", ["-n", name, "qdisc", "del", "dev", "eth0", "root"]);
    run("tc", ["qdisc", "del", "dev", portOf(name), "root"]);
  }

  /** Bytes that a host has sent since it was made, with headers and acknowledgements. */
  sentBytes(name: string): number {
    this.#of(name);
    return counted(portOf(name), "rx");
  }

  receivedBytes(name: string): number {
    this.#of(name);
    return counted(portOf(name), "tx");
  }

  /** Bytes over the link of a region: into it and out of it. */
  regionBytes(region: number): { readonly in: number; readonly out: number } {
    return { in: counted(uplinkOf(region), "tx"), out: counted(uplinkOf(region), "rx") };
  }

  /** The TCP payload in them, without packet headers. Packets are coalesced where the machine allows it. */
  regionPayload(region: number): { readonly in: number; readonly out: number } {
    const payload = (direction: "rx" | "tx"): number =>
      counted(uplinkOf(region), direction) - headerBytes * counted(uplinkOf(region), direction, "packets");
    return { in: payload("tx"), out: payload("rx") };
  }

  /** Partitions a region from all others. */
  cutRegion(region: number): void {
    const isInside = ({ host }: { readonly host: ShapedHost }): boolean => (host.region ?? 0) === region;
    const [inside, outside] = [true, false].map((side) =>
      [...this.#hosts].filter(([, host]) => isInside(host) === side),
    );
    this.cut(...(inside ?? []).flatMap(([one]) => (outside ?? []).map(([other]) => [one, other] as const)));
  }

  /** Partitions these pairs. */
  cut(...pairs: readonly (readonly [string, string])[]): void {
    for (const [one, other] of pairs) this.#cuts.add(`${one}>${other}`).add(`${other}>${one}`);
    this.#applyFaults();
  }

  /** Drops this percentage of the packets that a host sends or receives. */
  lose(name: string, percent: number): void {
    this.#losses.set(name, percent);
    this.#applyFaults();
  }

  /** Ends all partitions and packet loss. Rates stay. */
  heal(): void {
    this.#cuts.clear();
    this.#losses.clear();
    this.#applyFaults();
  }

  #of(name: string): { readonly host: ShapedHost; readonly address: string; readonly mac: string } {
    const found = this.#hosts.get(name);
    if (found === undefined) throw new Error(`no host ${name}: there are ${[...this.#hosts.keys()].join(", ")}`);
    return found;
  }

  #layOut(regionLink: number | undefined): void {
    run("mkdir", ["-p", "/run/netns"]);
    run("mount", ["-t", "tmpfs", "tmpfs", "/run/netns"]);
    // If that module is loaded, every bridged packet also passes the machine's tables for routed packets.
    if (existsSync(bridgeTables)) writeFileSync(bridgeTables, "0");
    const own = "02:00:00:00:ff:01";
    const lines = ["link set lo up"];
    for (let region = 0; region < this.#regions; region++) {
      lines.push(`link add ${bridgeOf(region)} type bridge forward_delay 0`);
      if (region === 0) {
        lines.push(`link set ${bridgeOf(0)} address ${own}`, `address add ${this.ownAddress}/16 dev ${bridgeOf(0)}`);
      }
      lines.push(`link set ${bridgeOf(region)} up`);
      if (region === 0) continue;
      lines.push(`link add ${uplinkOf(region)} type veth peer name ${downlinkOf(region)}`);
      lines.push(`link set ${uplinkOf(region)} master ${bridgeOf(0)} up`);
      lines.push(`link set ${downlinkOf(region)} master ${bridgeOf(region)} up`);
    }
    for (const { host } of this.#hosts.values()) lines.push(`netns add ${host.name}`);
    for (const { host, mac } of this.#hosts.values()) {
      const { name, region = 0 } = host;
      lines.push(`link add ${portOf(name)} type veth peer name eth0 address ${mac} netns ${name}`);
      lines.push(`link set ${portOf(name)} master ${bridgeOf(region)} up`);
    }
    batch([], lines);
    batch(
      [],
      [`route replace 198.18.0.0/${prefixLength} dev ${bridgeOf(0)} congctl cubic`, ...this.#neighbours(bridgeOf(0))],
    );
    for (const { host, address } of this.#hosts.values()) {
      batch(
        ["-n", host.name],
        [
          "link set lo up",
          `address add ${address}/${prefixLength} dev eth0`,
          "link set eth0 up",
          `route replace 198.18.0.0/${prefixLength} dev eth0 congctl cubic src ${address}`,
          `neighbour replace ${this.ownAddress} lladdr ${own} nud permanent dev eth0`,
          ...this.#neighbours("eth0", host.name),
        ],
      );
      const { bytesPerSecond, downBytesPerSecond } = host;
      if (bytesPerSecond !== undefined) this.shape(host.name, bytesPerSecond, downBytesPerSecond);
    }
    for (let region = 1; region < this.#regions; region++) {
      if (regionLink === undefined) throw new Error("regions need a link of some rate between them");
      for (const device of [uplinkOf(region), downlinkOf(region)]) {
        run("tc", shapeOf(device, regionLink, this.#queueBytes(regionLink)));
      }
    }
  }

  #neighbours(device: string, except?: string): string[] {
    return [...this.#hosts.values()]
      .filter(({ host }) => host.name !== except)
      .map(({ address, mac }) => `neighbour replace ${address} lladdr ${mac} nud permanent dev ${device}`);
  }

  #queueBytes(bytesPerSecond: number): number {
    return Math.max(bytesPerSecond * queueSeconds, this.#senders * queueBytesPerSender);
  }

  /** One transaction at the bridges: no packet sees half of the rules. */
  #applyFaults(): void {
    const pairs = [...this.#cuts].map((cut) =>
      cut
        .split(">")
        .map((name) => this.address(name))
        .join(" . "),
    );
    const rules = pairs.length === 0 ? [] : [`ip saddr . ip daddr { ${pairs.join(", ")} } drop`];
    for (const [name, percent] of this.#losses) {
      for (const side of ["saddr", "daddr"]) {
        rules.push(`ip ${side} ${this.address(name)} numgen random mod 10000 < ${Math.round(percent * 100)} drop`);
      }
    }
    const chain = ["chain at-forward {", "type filter hook forward priority 0", ...rules, "}"].join("\n");
    const table = "table bridge faults";
    run("nft", ["-f", "-"], `${table}\ndelete ${table}\n${table} {\n${chain}\n}\n`);
  }
}

function shapeOf(
  device: string,
  bytesPerSecond: number,
  queueBytes: number,
  burst = burstBytes(bytesPerSecond),
): string[] {
  const bits = Math.round((bytesPerSecond * 8 * frameBytes) / payloadBytes);
  const shape = ["rate", `${bits}bit`, "burst", String(burst), "limit", String(Math.round(queueBytes + burst))];
  return ["qdisc", "replace", "dev", device, "root", "tbf", ...shape];
}

function burstBytes(bytesPerSecond: number): number {
  return Math.round(Math.max(burstBytesMin, bytesPerSecond * burstSeconds));
}

/** The host's end at the bridge. */
function portOf(name: string): string {
  return `p-${name}`;
}

function bridgeOf(region: number): string {
  return `region${region}`;
}

/** The end of a region's link at the first bridge. */
function uplinkOf(region: number): string {
  return `up${region}`;
}

/** The other end, at the region's own bridge. */
function downlinkOf(region: number): string {
  return `down${region}`;
}

/** From the table of this network namespace: received bytes are its first column, sent ones the ninth, and packets stand behind them. */
function counted(device: string, direction: "rx" | "tx", what: "bytes" | "packets" = "bytes"): number {
  const row = readFileSync("/proc/net/dev", "utf8")
    .split("\n")
    .find((line) => line.trim().startsWith(`${device}:`));
  if (row === undefined) throw new Error(`no device ${device}`);
  const columns = row
    .slice(row.indexOf(":") + 1)
    .trim()
    .split(/\s+/);
  return Number(columns[(direction === "rx" ? 0 : 8) + (what === "bytes" ? 0 : 1)]);
}

function batch(options: readonly string[], lines: readonly string[]): void {
  run("ip", [...options, "-batch", "-"], `${lines.join("\n")}\n`);
}

function run(program: string, args: readonly string[], input?: string): string {
  const done = spawnSync(program, args, { encoding: "utf8", ...(input === undefined ? {} : { input }) });
  if (done.status !== 0) {
    throw new Error(`${[program, ...args].join(" ")} ended with ${done.status}: ${done.stderr?.trim()}`);
  }
  return done.stdout;
}
