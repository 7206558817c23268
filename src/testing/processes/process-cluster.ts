/**
 * The base of the clusters of processes in tests and benchmarks. It starts a master and workers in one directory, and
 * kills them at the end. A role that is started again has the same files and ports. Several masters come from `MasterGroup`.
 */

import { join } from "node:path";
import {
  freePorts,
  type ServerProcess,
  type StartedRole,
  type StartOptions,
  startConfiguredRole,
} from "./role-process.ts";

type RoleOptions = Omit<StartOptions, "onSpawn"> & {
  /** Of the process, its configuration file and its directory. */
  readonly name?: string;
  /** The address of a host of its own, where the role has its default ports. Default: loopback, with free ports. */
  readonly host?: string;
  /** Added to the role's own section of the configuration. */
  readonly settings?: object | undefined;
  /** The other sections. */
  readonly sections?: object | undefined;
};

export class ProcessCluster implements AsyncDisposable {
  /** The latest process of each name, whether or not it has become ready. */
  readonly processes = new Map<string, ServerProcess>();
  readonly #directory: string;
  readonly #ports = new Map<string, readonly number[]>();
  #masters: () => readonly string[];

  /** `masters` gives the RPC addresses of masters that are started elsewhere. */
  constructor(directory: string, masters: () => readonly string[] = () => []) {
    this.#directory = directory;
    this.#masters = masters;
  }

  /** The RPC addresses that workers are given. */
  get masters(): string[] {
    return [...this.#masters()];
  }

  /** Starts the only master, which has a local journal. */
  async startMaster({ name = "master", host, settings, sections, ...options }: RoleOptions = {}): Promise<StartedRole> {
    const [rpc = "", http] = await this.#addresses(name, host, 7070);
    const master = { dir: join(this.#directory, name), rpc, http, ...settings };
    this.#masters = () => [master.rpc];
    return this.#start(name, "master", { ...sections, master }, options);
  }

  /** Does not wait until the worker has registered. */
  async startWorker(
    id: string,
    { name = id, host, capacity = "10GiB", settings, sections, ...options }: RoleOptions & { capacity?: string } = {},
  ): Promise<StartedRole> {
    const [data, http] = await this.#addresses(name, host, 7080);
    const dirs = [{ path: join(this.#directory, name), capacity }];
    const worker = { id, masters: this.masters, advertise: host ?? "127.0.0.1", dirs, data, http, ...settings };
    return this.#start(name, "worker", { ...sections, worker }, options);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.processes.values().map((process) => process.stop("SIGKILL")));
  }

  async #addresses(name: string, host: string | undefined, defaultPort: number): Promise<string[]> {
    const ports = this.#ports.get(name) ?? (host === undefined ? await freePorts(2) : [defaultPort, defaultPort + 1]);
    this.#ports.set(name, ports);
    return ports.map((port) => `${host ?? "127.0.0.1"}:${port}`);
  }

  #start(name: string, role: "master" | "worker", config: object, options: StartOptions): Promise<StartedRole> {
    const onSpawn = (process: ServerProcess): void => void this.processes.set(name, process);
    return startConfiguredRole(name, role, this.#directory, config, { ...options, onSpawn });
  }
}
