/** A digest of what a workload's specification says about its pods, apart from their number and their commits. */

import { digestHex } from "../../io/hash/hash.ts";

/** Fields that scale or pace a workload, and those that the controller writes. */
const ignoredKeys =
  /^(?:(?:min|max)?replicas|paused|suspend|\w*strategy|progressDeadlineSeconds|minReadySeconds|revisionHistoryLimit|commit|commitOf|headpond\.dev\/.*)$/i;

export function setupDigest(spec: unknown): string {
  return digestHex("sha1", leavesOf(spec, "").sort().join("\n")).slice(0, 12);
}

function leavesOf(value: unknown, at: string): string[] {
  if (typeof value !== "object") return [`${at}=${JSON.stringify(value)}`];
  return Object.entries(value ?? {}).flatMap(([key, each]) =>
    ignoredKeys.test(key) ? [] : leavesOf(each, `${at}/${key}`),
  );
}
