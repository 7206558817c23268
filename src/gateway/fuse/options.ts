/** The `-o` options of a mount. Pure. */

import { HeadpondError } from "../../base/errors.ts";
import { parseDurationMs } from "../../base/units.ts";

export type MountOptions = {
  /** Absent in the stored state of some read-only mounts. */
  readonly writable?: boolean;
  /** Show the directory as it is now, instead of each model at one commit. */
  readonly live: boolean;
  readonly passthrough: boolean;
  readonly prefetch: "model" | "file" | "off";
  /** How long a call waits for the cluster or for a worker before it fails. */
  readonly timeoutMs: number;
  /** How long the kernel caches names and attributes that can change. */
  readonly cacheMs: number;
  readonly uid?: number;
  readonly gid?: number;
  /** `uid` or `gid` was given, and so overrides the owner or group that a file has recorded. */
  readonly forcesUid?: true;
  readonly forcesGid?: true;
  readonly allowOther?: boolean;
  /** The worker's `files/` directory, as the mount's users see it. */
  readonly ready?: string;
};

export const defaultOptions: MountOptions = {
  writable: false,
  live: false,
  passthrough: true,
  prefetch: "model",
  timeoutMs: 10 * 60_000,
  cacheMs: 1000,
};

const known = "ro, rw, live, passthrough, prefetch, timeout, cache, uid, gid, allow_other, ready";

/** Each text is a comma-separated list. A later option overrides an earlier one. Throws `invalid`. */
export function parseMountOptions(texts: readonly string[]): MountOptions {
  const words = texts.flatMap((text) => text.split(",")).filter((word) => word.trim() !== "");
  const options = Object.assign({ ...defaultOptions }, ...words.map(parseOption)) as MountOptions;
  // A commit cannot be changed.
  return options.writable === true ? { ...options, live: true } : options;
}

function parseOption(word: string): Partial<MountOptions> {
  const [first = "", ...rest] = word.split("=");
  const name = first.trim().toLowerCase().replaceAll("-", "_");
  const value = rest.length === 0 ? undefined : rest.join("=").trim();
  const refuse = (remedy: string): never => {
    throw new HeadpondError("invalid", `-o ${word.trim()}: ${remedy}`);
  };
  const oneOf = <const T extends string>(...choices: readonly T[]): T =>
    choices.find((choice) => choice === (value ?? "on").toLowerCase()) ?? refuse(`write ${name}=${choices.join("|")}`);
  const duration = (): number => {
    try {
      return value === "0" ? 0 : parseDurationMs(value ?? "");
    } catch {
      return refuse(`write a duration, such as ${name}=30s`);
    }
  };
  switch (name) {
    case "ro":
    case "rw":
      return value === undefined ? { writable: name === "rw" } : refuse(`${name} takes no value`);
    case "live":
      return { live: oneOf("on", "off") === "on" };
    case "passthrough":
      return { passthrough: oneOf("on", "off") === "on" };
    case "allow_other":
      return { allowOther: oneOf("on", "off") === "on" };
    case "prefetch":
      return { prefetch: oneOf("model", "file", "off") };
    case "timeout":
      return { timeoutMs: duration() || refuse("the time must be above 0") };
    case "cache":
      return { cacheMs: duration() };
    case "uid":
    case "gid":
      return /^\d+$/.test(value ?? "") && Number(value) < 2 ** 32 - 1
        ? { [name]: Number(value), [name === "uid" ? "forcesUid" : "forcesGid"]: true }
        : refuse(`write a number, such as ${name}=1000`);
    case "ready":
      return value?.startsWith("/") === true
        ? { ready: value.replace(/\/+$/, "") }
        : refuse("write the absolute path of the worker's files directory");
    default:
      return refuse(`unknown option; the options are ${known}`);
  }
}
