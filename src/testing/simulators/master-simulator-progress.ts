/**
 * Judges a simulated cluster of masters by its outcome. A client of its own keeps making changes, each larger than a
 * packet. If none succeeds for 30 s, whatever the cause, the checks of `doctor` must fail and name a master or the lack
 * of a leader.
 */

import type { ClusterStatus } from "../../base/cluster.ts";
import { Random } from "../../base/random.ts";
import { checkCluster, type Finding } from "../../base/status/checks.ts";
import { Session } from "../../client/session.ts";
import { silentLogger } from "../../io/logger.ts";
import { ClusterClient } from "../../rpc/cluster-client.ts";
import { masterService } from "../../rpc/master-service.ts";
import type { RequestContext } from "../../rpc/server.ts";
import { type Machine, rpcPort } from "./master-simulator-machine.ts";
import { Violation } from "./master-simulator-oracle.ts";
import type { SimNetwork } from "./sim-network.ts";
import { SimProcess, type SimWorld } from "./sim-world.ts";

const { methods } = masterService;
export const noProgressMs = 30_000;
const pauseMs = 300;
const attributes = { a: "x".repeat(1000), b: "x".repeat(1000) };

export class ProgressWatch {
  readonly #world: SimWorld;
  readonly #network: SimNetwork;
  readonly #machines: readonly Machine[];
  #process: SimProcess | undefined;
  #progressMs = 0;
  #checkedMs = 0;
  #written = 0;
  /** The duration of the last change that succeeded. */
  latencyMs = Number.POSITIVE_INFINITY;
  /** How often `doctor` was required to fail. */
  demands = 0;

  constructor(world: SimWorld, network: SimNetwork, machines: readonly Machine[]) {
    this.#world = world;
    this.#network = network;
    this.#machines = machines;
  }

  /** Time since a change last succeeded. */
  get stalledMs(): number {
    return this.#world.nowMs - this.#progressMs;
  }

  start(): void {
    const process = new SimProcess(this.#world, "progress", { rate: 1, monotonicOffsetMs: 0, wallOffsetMs: 0 });
    const { clock, name } = process;
    const masters = new ClusterClient({
      network: this.#network.at(name, process),
      addresses: this.#machines.map(({ host }) => ({ host, port: rpcPort })),
      service: masterService,
      mastersMethod: methods.masters,
      self: { software: "simulated", role: "client", name },
      clock,
      logger: silentLogger,
      random: new Random(this.#world.random.uint32()),
    });
    const session = new Session({ masters, clock, logger: silentLogger, clientName: name });
    const write = (): void => {
      const beganMs = this.#world.nowMs;
      const succeed = (): void => {
        this.#progressMs = this.#world.nowMs;
        this.latencyMs = this.#world.nowMs - beganMs;
      };
      void session
        .change(methods.create, { path: `/progress-${++this.#written}`, attributes }, { timeoutMs: 10_000 })
        .then(succeed, () => {})
        .then(() => process.after(pauseMs, write));
    };
    this.#process = process;
    this.#progressMs = this.#world.nowMs;
    process.after(0, write);
  }

  stop(): void {
    this.#process?.kill();
    this.#process = undefined;
  }

  /** After every event. */
  check(): void {
    const { nowMs } = this.#world;
    if (this.#process === undefined || this.stalledMs < noProgressMs || nowMs - this.#checkedMs < 1000) return;
    this.#checkedMs = nowMs;
    const findings = this.findings();
    // Without any master, `doctor` fails to connect.
    if (findings === undefined) return;
    this.demands++;
    const codes = ["master", "master-down", "master-stalled", "no-leader"];
    if (findings.some(({ state, code = "" }) => state === "problem" && codes.includes(code))) return;
    throw new Violation(
      `no change has succeeded for ${this.stalledMs} ms, and doctor says ${JSON.stringify(findings)}`,
    );
  }

  /** Like `doctor`: the newest view, with each master's report on itself. Undefined if no master runs. */
  findings(): Finding[] | undefined {
    const views = new Map<string, ClusterStatus>();
    for (const { id, life } of this.#machines) {
      if (life?.isOpen !== true || life.process.isPaused) continue;
      views.set(id, life.master.handlers.clusterStatus({}, { peer: {} } as RequestContext) as ClusterStatus);
    }
    // Within a term the leader wins: a removed master keeps its old view.
    const leading = [...views].flatMap(([id, view]) =>
      view.masters.some((each) => each.id === id && each.role === "leader") ? view : [],
    );
    const [newest] = [...leading, ...views.values()].sort((a, b) => b.term - a.term);
    if (newest === undefined) return undefined;
    const masters = newest.masters.map(
      (known) => views.get(known.id)?.masters.find(({ id }) => id === known.id) ?? { ...known, reachable: false },
    );
    return checkCluster({ cluster: { ...newest, masters }, nowMs: 0 }).filter(({ state }) => state !== "ok");
  }
}
