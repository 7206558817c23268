/**
 * A cluster of processes on loopback. As in the chart, it has TLS, access control and `worker.files: ready`, and several
 * masters use Raft. All other settings are the defaults.
 * Its directory has each process's configuration and log, and `admin.env` for commands.
 */

import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { appendFileSync } from "node:fs";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { present } from "../../src/base/assert.ts";
import { connect, type HeadpondClient } from "../../src/client/connect.ts";
import { type ClusterSecurity, makeClusterSecurity } from "../../src/testing/processes/cluster-security.ts";
import { headpondBin, type ServerProcess, startConfiguredRole } from "../../src/testing/processes/role-process.ts";
import { freePort } from "./processes.ts";

export type SecureClusterOptions = {
  readonly name: string;
  readonly directory: string;
  readonly masters: number;
  readonly workers: number;
  /** Makes it a site. */
  readonly invitation?: string;
  /** Whether each process listens for Node's inspector, on loopback. */
  readonly inspect: boolean;
};

type Member = {
  readonly id: string;
  readonly role: "master" | "worker";
  /** A master's RPC address, or a worker's data address. */
  readonly address: string;
  readonly http: string;
  readonly inspector: string | undefined;
  readonly config: object;
  process?: ServerProcess;
};

/** A slow cluster should give a long time, and not an error. */
const callTimeoutMs = 5 * 60_000;
const pollMs = 20;

export class SecureCluster {
  readonly name: string;
  readonly #options: SecureClusterOptions;
  readonly #security: ClusterSecurity;
  readonly #members: Member[] = [];
  readonly #clients = new Set<HeadpondClient>();
  #admin: HeadpondClient | undefined;
  #isClosed = false;

  private constructor(options: SecureClusterOptions, security: ClusterSecurity) {
    this.name = options.name;
    this.#options = options;
    this.#security = security;
  }

  /** Returns once all workers have joined. `started` stops it. */
  static async start(options: SecureClusterOptions, started: AsyncDisposableStack): Promise<SecureCluster> {
    await mkdir(options.directory, { recursive: true });
    const cluster = started.use(new SecureCluster(options, await makeClusterSecurity(options.directory)));
    await cluster.#addMasters();
    await cluster.#addWorkers();
    const variables = { ...cluster.#security.environment, HEADPOND_MASTERS: cluster.addresses("master").join(",") };
    const lines = Object.entries(variables).map(([name, value]) => `export ${name}=${value}\n`);
    await writeFile(join(options.directory, "admin.env"), lines.join(""), { mode: 0o600 });
    await Promise.all(cluster.#members.map((member) => cluster.#start(member)));
    while ((await cluster.admin.workers()).workers.length < options.workers) await sleep(pollMs);
    return cluster;
  }

  get admin(): HeadpondClient {
    this.#admin ??= this.#connect(this.#security.client.token);
    return this.#admin;
  }

  addresses(role: Member["role"]): string[] {
    return this.#members.filter((member) => member.role === role).map(({ address }) => address);
  }

  /** Runs `use` with new connections, as a command or an engine's start has them. */
  async as<T>(token: string, use: (client: HeadpondClient) => Promise<T>): Promise<T> {
    await using client = this.#connect(token);
    try {
      return await use(client);
    } finally {
      this.#clients.delete(client);
    }
  }

  /** Waits until a running master answers as the leader. */
  async leader(): Promise<{ readonly id: string; readonly term: number; readonly process: ServerProcess }> {
    for (;;) {
      const { masters, term } = await this.admin.cluster();
      const address = masters.find(({ role }) => role === "leader")?.address;
      const member = this.#members.find((each) => each.address === address);
      if (member?.process?.hasExited === false) return { id: member.id, term, process: member.process };
      await sleep(pollMs);
    }
  }

  /** Starts the masters that have ended, and waits until they have caught up. */
  async restartMasters(): Promise<void> {
    const ended = this.#members.filter(({ role, process }) => role === "master" && process?.hasExited);
    await Promise.all(ended.map((member) => this.#start(member)));
    const applied = async () => (await this.admin.cluster()).masters.map(({ appliedIndex }) => appliedIndex);
    const wanted = Math.max(...(await applied()));
    while (Math.min(...(await applied())) < wanted) await sleep(10 * pollMs);
  }

  /** Lines that say how to reach each process. */
  describe(): string[] {
    const { directory } = this.#options;
    return [
      `${this.name}: for commands, source ${join(directory, "admin.env")}; the logs are beside it`,
      ...this.#members.map(({ id, role, process, address, http, inspector }) => {
        const ports = `${role === "master" ? "rpc" : "data"} ${address}, https ${http}`;
        return `${this.name} ${id}: pid ${process?.pid}, ${ports}${inspector ? `, inspector ${inspector}` : ""}`;
      }),
    ];
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isClosed = true;
    await Promise.all(this.#members.map(async ({ process }) => process?.stop("SIGKILL")));
    await Promise.all(Array.from(this.#clients, (client) => client.close()));
  }

  #connect(token: string): HeadpondClient {
    this.#requireOpen();
    const { tls } = this.#security.client;
    const client = connect({ masters: this.addresses("master"), token, tls, timeoutMs: callTimeoutMs });
    this.#clients.add(client);
    return client;
  }

  async #addMasters(): Promise<void> {
    const { directory, masters, invitation } = this.#options;
    const members: Record<string, string> = {};
    for (let i = 1; i <= masters; i++) members[`m${i}`] = await freeAddress();
    const cluster = { id: randomUUID() };
    for (const [id, listen] of Object.entries(members)) {
      const [address, http] = [await freeAddress(), await freeAddress()];
      const config = {
        ...this.#security.master,
        master: { id, dir: join(directory, id), rpc: address, http },
        ...(masters > 1 && { cluster, journal: { type: "raft", raft: { listen, members } } }),
        ...(invitation !== undefined && { site: { invitation } }),
      };
      await this.#add({ id, role: "master", address, http, config });
      if (masters === 1) continue;
      const file = join(directory, `${id}.yaml`);
      await writeFile(file, JSON.stringify(config));
      await promisify(execFile)(process.execPath, [headpondBin, "format", "--config", file]);
    }
  }

  async #addWorkers(): Promise<void> {
    const { directory, workers } = this.#options;
    for (let i = 1; i <= workers; i++) {
      const [id, address, http] = [`w${i}`, await freeAddress(), await freeAddress()];
      const dirs = [{ path: join(directory, id), capacity: "100GiB" }];
      const worker = { id, masters: this.addresses("master"), advertise: "127.0.0.1", dirs, data: address, http };
      const config = { ...this.#security.worker, worker: { ...worker, files: "ready" } };
      await this.#add({ id, role: "worker", address, http, config });
    }
  }

  async #add(member: Omit<Member, "inspector">): Promise<void> {
    this.#members.push({ ...member, inspector: this.#options.inspect ? await freeAddress() : undefined });
  }

  async #start(member: Member): Promise<void> {
    const { id, role, config, inspector } = member;
    const { directory } = this.#options;
    const nodeOptions = `${process.env["NODE_OPTIONS"] ?? ""} --inspect=${inspector}`;
    await startConfiguredRole(id, role, directory, config, {
      environment: { ...process.env, ...(inspector !== undefined && { NODE_OPTIONS: nodeOptions }) },
      onSpawn: (spawned) => {
        member.process = spawned;
        if (this.#isClosed) spawned.child.kill("SIGKILL");
        present(spawned.child.stderr ?? undefined, "stderr is a pipe").on("data", (chunk: Buffer) => {
          if (!this.#isClosed) appendFileSync(join(directory, `${id}.log`), chunk);
        });
      },
    });
  }

  #requireOpen(): void {
    if (this.#isClosed) throw new Error(`${this.name} has been stopped`);
  }
}

async function freeAddress(): Promise<string> {
  return `127.0.0.1:${await freePort()}`;
}
