/** The `-o` options of a mount. Pure. */

import { HeadpondError } from "../../base/errors.ts";
import { parseDurationMs } from "../../base/units.ts";

export type MountOptions = {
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
  readonly allowOther?: boolean;
  /** The worker's `files/` directory, as the mount's users see it. */
  readonly ready?: string;
};

export const defaultOptions: MountOptions = {
  live: false,
  passthrough: true,
  prefetch: "model",
  timeoutMs: 10 * 60_000,
  cacheMs: 1000,
};

const known = "ro, live, passthrough, prefetch, timeout, cache, uid, gid, allow_other, ready";

/** Each text is a comma-separated list. A later option overrides an earlier one. Throws `invalid`. */
export function parseMountOptions(texts: readonly string[]): MountOptions {
  const words = texts.flatMap((text) => text.split(",")).filter((word) => word.trim() !== "");
  return Object.assign({ ...defaultOptions }, ...words.map(parseOption)) as MountOptions;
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
      return value === undefined ? {} : refuse("ro takes no value");
    case "rw":
      return refuse("FUSE mounts are read-only: write with headpond fs cp, the S3 gateway or the SDK");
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
        ? { [name]: Number(value) }
        : refuse(`write a number, such as ${name}=1000`);
    case "ready":
      return value?.startsWith("/") === true
        ? { ready: value.replace(/\/+$/, "") }
        : refuse("write the absolute path of the worker's files directory");
    default:
      return refuse(`unknown option; the options are ${known}`);
  }
}
