/**
 * Spreads connections over all addresses of a host. S3, Ceph and MinIO balance load by DNS, but Node dials the
 * resolver's first address, and many resolvers never change the order.
 */

import dns from "node:dns";
import type net from "node:net";
import { BoundedMap } from "../../base/bounded-map.ts";

const hostsMax = 1000;
/** The number of lookups so far, by host. Starts at a random value, so that processes do not act in step. */
const turns = new BoundedMap<string, number>({ entriesMax: hostsMax });

type Callback = Parameters<net.LookupFunction>[2];
/** The callers of running lookups, by resolver and query. */
const running = new WeakMap<net.LookupFunction, Map<string, Callback[]>>();

/** Wraps `lookup` so that each call puts another address first. The resolver's preferred family stays first. */
export function rotatingLookup(lookup: net.LookupFunction = dns.lookup): net.LookupFunction {
  return (host, options, callback) => {
    lookUpOnce(lookup, host, { ...options, all: true }, (error, found) => {
      if (error) return callback(error, []);
      const turn = turns.get(host) ?? Math.floor(Math.random() * 2 ** 16);
      turns.set(host, turn + 1);
      const byFamily = Map.groupBy(found as dns.LookupAddress[], ({ family }) => family);
      const addresses = [...byFamily.values()].flatMap((group) => rotated(group, turn));
      const [first] = addresses;
      if (options.all === true || first === undefined) return callback(null, addresses);
      return callback(null, first.address, first.family);
    });
  };
}

/** Joins a running lookup of the same host. Each takes a pool thread, so a name that hangs would otherwise take many. */
function lookUpOnce(lookup: net.LookupFunction, host: string, options: dns.LookupOptions, callback: Callback): void {
  const queries = running.getOrInsertComputed(lookup, () => new Map<string, Callback[]>());
  const query = JSON.stringify([host, options]);
  const callers = queries.getOrInsertComputed(query, () => []);
  if (callers.push(callback) > 1) return;
  const answer: Callback = (error, found) => {
    queries.delete(query);
    for (const caller of callers) caller(error, found);
  };
  try {
    lookup(host, options, answer);
  } catch (error) {
    queries.delete(query);
    throw error;
  }
}

/** Sorts first, because a resolver that rotates as well could cancel the rotation. */
function rotated(addresses: readonly dns.LookupAddress[], turn: number): dns.LookupAddress[] {
  const sorted = addresses.toSorted((a, b) => (a.address < b.address ? -1 : 1));
  const start = turn % sorted.length;
  return [...sorted.slice(start), ...sorted.slice(0, start)];
}
