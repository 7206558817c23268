/** Compares what a cluster reports today with what the release reported that wrote its data. */

import assert from "node:assert/strict";
import { isDeepStrictEqual } from "node:util";
import { rootPath } from "../../base/path.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { polling } from "../until.ts";
import type { Report } from "./report.ts";

/** Fields that are not stored: texts for people, measurements, and what other nodes have last reported. */
const notStored: Partial<Record<keyof Report, readonly string[]>> = {
  policies: ["problems"],
  versions: ["sites", "reason"],
  access: ["usedMs"],
  budgets: ["spent"],
  // The data has moved.
  leases: ["directory"],
  // These follow from the reports of sites and workloads.
  rollouts: ["rows", "state", "cause", "reason", "detail"],
};

const until = polling({ timeoutMs: 30_000, intervalMs: 20 });

/** Waits for the worker's reports and the leader's first pass, and fails with the difference that remains. */
export async function assertReports(ask: () => Promise<Partial<Report>>, recorded: Partial<Report>): Promise<void> {
  const expected = comparable(recorded, recorded);
  let actual: unknown;
  const isEqual = async (): Promise<boolean> => {
    actual = comparable(await ask(), recorded);
    return isDeepStrictEqual(actual, expected);
  };
  await until(isEqual).catch((error: unknown) => {
    if (actual !== undefined) assert.deepEqual(actual, expected);
    throw error;
  });
}

/** For a state without a master, which knows no caches. */
export function assertFiles(namespace: Namespace, { files }: Report): void {
  const actual = [...namespace.walk(rootPath, 100)].flat();
  assert.deepEqual(fieldsLike(actual, files, ["cachedBytes"]), fieldsLike(files, files, ["cachedBytes"]));
}

function comparable(report: Partial<Report>, recorded: Partial<Report>): Record<string, unknown> {
  const parts = Object.keys(recorded) as (keyof Report)[];
  return Object.fromEntries(
    parts.map((part) => [part, fieldsLike(report[part], recorded[part], notStored[part] ?? [])]),
  );
}

/** Drops the fields that later releases have added. A list keeps all its items, so that a further one is a difference. */
function fieldsLike(value: unknown, model: unknown, omitted: readonly string[]): unknown {
  if (!isObject(value) || !isObject(model)) return value;
  if (Array.isArray(value)) return value.map((item, index) => fieldsLike(item, model[index], omitted));
  const keys = Object.keys(model).filter((key) => !omitted.includes(key));
  return Object.fromEntries(keys.map((key) => [key, fieldsLike(value[key], model[key], omitted)]));
}

function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null;
}
