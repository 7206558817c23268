/**
 * Finds out which of Node's internals work (`node-internals.ts`). The probes run on a thread of their own
 * (`self-test-thread.ts`), because a broken one can throw from Node's own callbacks, where no caller can catch it.
 */

import { Worker } from "node:worker_threads";
import {
  areNodeFeaturesTested,
  type NodeFeature,
  type NodeFeatures,
  nodeFeatures,
  setNodeFeatures,
} from "./node-internals.ts";

export type SelfTestResult = {
  readonly features: NodeFeatures;
  /** Why the features that are off did not pass. */
  readonly failures: readonly string[];
};

export type ProbeReport = { readonly feature: NodeFeature; readonly failure: string | undefined };

let result: Promise<SelfTestResult> | undefined;

/**
 * Runs the self-test once and applies its result. Never rejects. Workers wait for it at start; other programs start it
 * `inBackground` with their first large transfer, and it then does not keep them alive.
 */
export function testNodeFeatures({ inBackground = false } = {}): Promise<SelfTestResult> {
  if (areNodeFeaturesTested()) return result ?? Promise.resolve({ features: nodeFeatures(), failures: [] });
  // The entry file has the same extension as this one: .ts, or .js when built.
  const suffix = import.meta.url.slice(import.meta.url.lastIndexOf("."));
  result ??= runProbes(new URL(`./self-test-thread${suffix}`, import.meta.url), inBackground).then((tested) => {
    setNodeFeatures(tested.features);
    return tested;
  });
  return result;
}

/** A feature that the thread does not report stays as it was. */
export async function runProbes(entry: URL, inBackground: boolean): Promise<SelfTestResult> {
  const features = { ...nodeFeatures() };
  const failures: string[] = [];
  const ended = Promise.withResolvers<void>();
  try {
    const thread = new Worker(entry, { name: "self-test", execArgv: [] });
    thread.on("message", ({ feature, failure }: ProbeReport) => {
      features[feature] = failure === undefined;
      if (failure !== undefined) failures.push(`${feature}: ${failure}`);
    });
    thread.on("error", (error) => failures.push(String(error)));
    thread.on("exit", () => ended.resolve());
    if (inBackground) thread.unref();
    await ended.promise;
  } catch (error) {
    failures.push(`the self-test could not start: ${String(error)}`);
  }
  return { features, failures };
}
