/**
 * Where `--join` keeps a node's CA, certificate and key if no setting names them (docs/formats/tls.md). A master's are
 * beside its journal. A worker's must outlast its cache disk, which clouds erase whenever the machine stops.
 */

import { accessSync, constants, existsSync, statfsSync } from "node:fs";
import { homedir } from "node:os";
import { dirname, join, resolve } from "node:path";
import type { Config } from "../base/config.ts";
import { orUndefined } from "../base/lenient.ts";
import { workerName } from "./worker-name.ts";

export type Files = { readonly ca: string; readonly certificate: string; readonly key: string };

/** The `statfs` types of tmpfs, and of overlayfs, which holds a container's own files. */
const temporaryFileSystems = [0x01021994, 0x794c7630];

/** The files in `tls/` beside a master's or a cache directory. */
export function filesBeside(directory: string): Files {
  return filesIn(join(dirname(resolve(directory)), "tls"));
}

/**
 * The places for a worker's files, best first: beside the configuration file, in the service's or the user's state
 * directory, and beside the cache. Several workers may share the first two, even from different machines.
 */
export function workerPlaces(config: Config, configFile: string | undefined): Files[] {
  const { STATE_DIRECTORY, XDG_STATE_HOME } = process.env;
  // A container may run as a user without a home.
  const state = XDG_STATE_HOME || orUndefined(() => join(homedir(), ".local/state"));
  const parents = [configFile && dirname(configFile), STATE_DIRECTORY?.split(":")[0], state && join(state, "headpond")];
  const name = encodeURIComponent(config["worker.id"] ?? workerName(config));
  return [
    ...parents.flatMap((parent) => (parent ? [filesIn(resolve(parent, "tls", name))] : [])),
    filesBeside(config["worker.dirs"][0]?.path ?? ""),
  ];
}

/** The first place that this user can write, preferably one that outlasts a reboot and the container. */
export function bestPlace(places: readonly Files[]): Files | undefined {
  const writable = places.filter((files) => isWritable(existingParent(files.key)));
  const isLasting = ({ key }: Files): boolean => !temporaryFileSystems.includes(statfsSync(existingParent(key)).type);
  return writable.find(isLasting) ?? writable[0];
}

function filesIn(directory: string): Files {
  return {
    ca: join(directory, "ca.pem"),
    certificate: join(directory, "machine.pem"),
    key: join(directory, "machine.key"),
  };
}

function existingParent(path: string): string {
  const parent = dirname(path);
  return parent === path || existsSync(parent) ? parent : existingParent(parent);
}

function isWritable(directory: string): boolean {
  try {
    // The slash makes it fail for a file.
    accessSync(`${directory}/`, constants.W_OK | constants.X_OK);
    return true;
  } catch {
    return false;
  }
}
