/** A digest of what a workload's specification says about its pods, apart from their number, commits and restarts. */

import { digestHex } from "../../io/hash/hash.ts";

/** Fields that scale or pace a workload, and those that the controller writes. */
const ignoredKeys =
  /^(?:(?:min|max)?replicas|paused|suspend|\w*strategy|progressDeadlineSeconds|minReadySeconds|revisionHistoryLimit|commit|commitOf|headpond\.dev\/.*)$/i;

/** The time that `kubectl rollout restart` writes, or Argo Rollouts' own. */
const restartPattern = /^[^=]*\/restart(?:ed)?At=/;

/** `withRestarts` is the digest of 0.11.0, if that differs. */
export function setupDigests(spec: unknown): { readonly setup: string; readonly withRestarts?: string } {
  const all = leavesOf(spec, "").sort();
  const lasting = all.filter((leaf) => !restartPattern.test(leaf));
  return { setup: digestOf(lasting), ...(lasting.length < all.length && { withRestarts: digestOf(all) }) };
}

function digestOf(leaves: readonly string[]): string {
  return digestHex("sha1", leaves.join("\n")).slice(0, 12);
}

function leavesOf(value: unknown, at: string): string[] {
  if (typeof value !== "object") return [`${at}=${JSON.stringify(quantityOf(value, at) ?? value)}`];
  return Object.entries(value ?? {}).flatMap(([key, each]) =>
    ignoredKeys.test(key) ? [] : leavesOf(each, `${at}/${key}`),
  );
}

/** An operator's webhook may respell a quantity at any write, e.g. 1 as "1", or 0.5 as "500m". */
function quantityOf(value: unknown, at: string): number | undefined {
  if (!/\/(?:limits|requests)\/|\/sizeLimit$/.test(at)) return undefined;
  const [, digits, prefix = "", binary] = /^([\d.]+(?:e\d+)?)(?:([mkKMGTPE])(i)?)?$/.exec(String(value)) ?? [];
  if (digits === undefined) return undefined;
  const power = prefix === "m" ? -1 : ["", "K", "M", "G", "T", "P", "E"].indexOf(prefix.toUpperCase());
  return Number((Number(digits) * (binary === undefined ? 1000 : 1024) ** power).toPrecision(15));
}
