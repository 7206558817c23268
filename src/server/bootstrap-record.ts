/**
 * A record, outside the masters' disks, that their cluster has existed (docs/formats/backup.md). Without it, masters
 * that have lost all disks could not tell that from a first start. It also lists the requests that a running cluster
 * has seen: new starts, invitations and restores. Only a request that is not listed lets empty masters start.
 */

import { readFile } from "node:fs/promises";
import type { Config } from "../base/config.ts";
import { HeadpondError } from "../base/errors.ts";
import { digestHex } from "../io/hash/hash.ts";
import type { Entries, ObjectStore } from "../kubernetes/credentials.ts";
import { idOf, parseInvitation } from "../master/sites/invitation.ts";
import type { RestoreRequest } from "./restore-request.ts";
import type { Runtime } from "./serve.ts";
import { siteSettingsOf } from "./site-settings.ts";

type Dependencies = {
  readonly name: string;
  readonly store: () => Promise<ObjectStore>;
  /** The keys of the current requests for a new start. */
  readonly newStarts: () => Promise<readonly string[]>;
  readonly restore: Pick<RestoreRequest, "id" | "untilMs"> | undefined;
};

export class BootstrapRecord {
  readonly #deps: Dependencies;
  #saved: Entries | undefined;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Decides for masters that are all empty. Throws if they must wait, also if the record cannot be read. */
  async decide(nowMs: number): Promise<"bootstrap" | "restore"> {
    const { name, store, newStarts, restore } = this.#deps;
    const entries = await (await store()).read(name);
    if (entries === undefined) return restore === undefined ? "bootstrap" : "restore";
    if (restore !== undefined && nowMs <= restore.untilMs && !(restoreKey(restore) in entries)) return "restore";
    if ((await newStarts()).some((key) => !(key in entries))) return "bootstrap";
    throw new HeadpondError(
      "not-found",
      `all masters have lost the metadata of cluster ${entries["clusterId"]}. To restore a backup, set a new restore.id in the chart's values. ` +
        "To start empty, set a new bootstrap.id, or give a site a new invitation",
    );
  }

  /** Adds the current requests. `workingCluster` returns the cluster's id, or undefined while it has no leader. */
  async update(workingCluster: () => Promise<string | undefined>): Promise<void> {
    const { name, newStarts, restore } = this.#deps;
    const keys = ["clusterId", ...(await newStarts()), ...(restore === undefined ? [] : [restoreKey(restore)])];
    if (keys.every((key) => this.#saved?.[key] !== undefined)) return;
    const clusterId = await workingCluster();
    if (clusterId === undefined) return;
    const store = await this.#deps.store();
    const present = await store.read(name);
    const entries = { ...present, ...Object.fromEntries(keys.map((key) => [key, clusterId])) };
    if (keys.some((key) => present?.[key] !== clusterId)) await store.write(name, entries);
    this.#saved = entries;
  }
}

/** Undefined without `bootstrap.record`. */
export function bootstrapRecordOf(
  config: Config,
  runtime: Runtime,
  restore: RestoreRequest | undefined,
): BootstrapRecord | undefined {
  const name = config["bootstrap.record"];
  const idFile = config["bootstrap.idFile"];
  if (name === undefined) return undefined;
  const store = async (): Promise<ObjectStore> => {
    const api = (await import("../kubernetes/api.ts")).connectToKubernetes();
    return (await import("../kubernetes/object-stores.ts")).configMapStore(api);
  };
  const ofId = async (): Promise<string[]> => {
    const id = idFile === undefined ? "" : (await readFile(idFile, "utf8")).trim();
    return id === "" ? [] : [`start.${digestHex("sha256", id).slice(0, 16)}`];
  };
  const ofInvitation = async (): Promise<string[]> => {
    const text = await siteSettingsOf(config, runtime).invitation?.();
    return text === undefined ? [] : [`invitation.${idOf(parseInvitation(text))}`];
  };
  // A missing or malformed file is no request.
  const newStarts = async () => (await Promise.all([ofId, ofInvitation].map((read) => read().catch(() => [])))).flat();
  return new BootstrapRecord({ name, store, newStarts, restore });
}

function restoreKey({ id }: Pick<RestoreRequest, "id">): string {
  return `restore.${id}`;
}
