/**
 * Names a new worker after its host. Two running workers never have the same data address, so a name that contains
 * all of that address is unique without asking anybody, also among clones of one image. It is also the same after the
 * disks have been erased.
 */

import { isIP } from "node:net";
import { hostname } from "node:os";
import { isWildcardHost } from "../base/address.ts";
import { type Config, settings } from "../base/config.ts";
import { digestHex } from "../io/hash/hash.ts";

const idLengthMax = 128;
/** Only workers on the same machine can use these, so they tell no machines apart. */
const localHosts = ["localhost", "127.0.0.1", "::1"];

/** For example `gpu-17.internal`, `gpu-17-10.0.0.17`, or `gpu-17-7090` with another data port than the default. */
export function workerName(config: Config, machine = hostname()): string {
  const { host, port } = config["worker.data"];
  const reached = (config["worker.advertise"] ?? host).toLowerCase();
  const placed = config["worker.place"].split("/")[3] ?? "localhost";
  const own = placed === "localhost" ? machine.toLowerCase() || placed : placed;
  const isLocal = isWildcardHost(reached) || localHosts.includes(reached);
  const parts = isLocal ? [own] : isIP(reached) === 0 ? [reached] : [own, reached];
  const { parse, initial } = settings["worker.data"];
  if (port !== parse(initial).port) parts.push(String(port));
  const name = parts.join("-").replace(/[^\w.-]/g, "-");
  return name.length < idLengthMax - 16 ? name : `${name.slice(0, 64)}-${digestHex("sha256", name).slice(0, 16)}`;
}

/** The id of a worker that has none in its settings or directories. With port 0, only `incarnation` makes it unique. */
export function newWorkerId(config: Config, incarnation: string): string {
  const name = workerName(config);
  return config["worker.data"].port === 0 ? `${name.slice(0, -2)}-${incarnation.slice(0, 8)}` : name;
}
