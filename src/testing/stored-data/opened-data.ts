/** Unpacks a release's data, and serves it with today's masters and workers inside this process. */

import { mkdtemp, rm, stat, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { SettingKey } from "../../base/config.ts";
import { loadConfig } from "../../base/config-loader.ts";
import { withSharedLog } from "../../cli/journal/shared-log.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { backupSource, type RestoreSource } from "../../journal/tools/restore.ts";
import { sharedSource } from "../../journal/tools/shared-restore.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { makeRuntime } from "../../server/serve.ts";
import { serveMaster } from "../../server/serve-master.ts";
import { serveWorker } from "../../server/serve-worker.ts";
import { NamespaceHarness } from "../namespace-harness.ts";
import { freePorts } from "../processes/role-process.ts";
import { unpack } from "./archive.ts";
import type { Release } from "./releases.ts";
import { type Recording, tokens } from "./report.ts";

type Settings = Partial<Record<SettingKey, unknown>>;

/** Continues from the time of the recording. Otherwise tokens and jobs would expire, and the leader would postpone TTLs. */
class ResumedClock extends NodeClock {
  readonly #ageMs: number;

  constructor(recordedMs: number) {
    super();
    this.#ageMs = Date.now() - recordedMs;
  }

  override wallMs(): number {
    return super.wallMs() - this.#ageMs;
  }
}

export class OpenedData implements AsyncDisposable {
  readonly directory: string;
  readonly recording: Recording;
  readonly #opened = new AsyncDisposableStack();

  private constructor(directory: string, recording: Recording) {
    this.directory = directory;
    this.recording = recording;
    this.#opened.defer(() => rm(directory, { recursive: true, force: true }));
  }

  /** The data lands in a new directory, so its under store and a site's home are gone. */
  static async of(release: Release): Promise<OpenedData> {
    const directory = await mkdtemp(join(tmpdir(), "headpond-stored-"));
    const recording = await unpack(release, directory);
    await writeFile(join(directory, "node-token"), tokens.node);
    return new OpenedData(directory, recording);
  }

  /** Starts a master on the named directory, and a worker on `cache`. Returns an administrator's client. */
  async serve(master: string, { cache, isRaft }: { cache?: string; isRaft?: boolean } = {}): Promise<HeadpondClient> {
    const [rpc, http, listen, data, workerHttp] = (await freePorts(5)).map((port) => `127.0.0.1:${port}`);
    const masters = [`${rpc}`];
    // A master writes this file last when it stops.
    const { mtimeMs } = await stat(join(this.directory, master, "journal/state.json"));
    const clock = new ResumedClock(Math.ceil(mtimeMs));
    await this.#start(clock, (config, runtime) => serveMaster(config, runtime, { handsOver: false }), {
      ...{ "master.dir": join(this.directory, master), "master.rpc": rpc, "master.http": http },
      ...(isRaft && { "journal.type": "raft", "journal.raft.listen": listen, "journal.raft.members": { m1: listen } }),
    });
    if (cache !== undefined)
      await this.#start(clock, serveWorker, {
        ...{ "worker.id": "w1", "worker.masters": masters, "worker.data": data, "worker.http": workerHttp },
        ...{ "worker.dirs": [{ path: join(this.directory, cache), capacity: "1GiB" }], "worker.files": "ready" },
        "worker.advertise": "127.0.0.1",
      });
    return this.#opened.use(connect({ masters, token: tokens.admin, clock }));
  }

  /** The state that the named backup gives. */
  async replayBackup(name: string): Promise<Namespace> {
    return this.#replay(await backupSource(new NodeDisk(), join(this.directory, name)));
  }

  /** Without ZooKeeper no master can lead a shared journal, but a restore reads the same objects. */
  replaySharedStore(name: string): Promise<Namespace> {
    const path = join(this.directory, name);
    const { signal } = new AbortController();
    return withSharedLog(`file://${path}`, [], signal, async (log, store) =>
      this.#replay(await sharedSource(log, store, `${path}.state`, signal)),
    );
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#opened.disposeAsync();
  }

  async #replay({ checkpoint, entries }: RestoreSource): Promise<Namespace> {
    const harness = await NamespaceHarness.open(checkpoint === undefined ? "memory" : "lmdb");
    this.#opened.defer(() => harness.close());
    if (checkpoint !== undefined) await harness.namespace.reset(checkpoint.path);
    for await (const batch of entries()) harness.namespace.apply(batch);
    return harness.namespace;
  }

  async #start(clock: NodeClock, serve: typeof serveMaster, settings: Settings): Promise<void> {
    const common = { "tls.mode": "off", "hub.endpoint": "off", "access.tokenFile": join(this.directory, "node-token") };
    const { config } = loadConfig({ flags: { ...common, "log.level": "error", ...settings } });
    const served = await serve(config, { ...makeRuntime(config), clock });
    this.#opened.defer(() => served.close());
  }
}
