/** The quickstart's model: one on the Hub, a directory of the user's, or generated weights if the Hub cannot be used. */

import { randomFillSync } from "node:crypto";
import { mkdir, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";
import { messageOf } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import { HttpClient } from "../../io/http/client.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { readOutboundSettings } from "../../io/outbound/settings.ts";
import { safetensors } from "../fixtures/weight-files.ts";

export type QuickstartModel = { readonly directory: string; readonly name: string };

/** 87 MiB of safetensors, public, under Apache-2.0. */
export const hubModel = "sentence-transformers/all-MiniLM-L6-v2";
const probeTimeoutMs = 5000;
const generatedBytes = 64 * MiB;

/** Why `hub` cannot serve `hubModel`, or undefined if it can. It asks once, because a load would retry for a long time. */
export async function whyNoHub(hub: string): Promise<string | undefined> {
  // Unlike `fetch`, this client takes the same proxy and CAs as the workers.
  const http = new HttpClient({ clock: new NodeClock(), outbound: readOutboundSettings(process.env) });
  const signal = AbortSignal.timeout(probeTimeoutMs);
  try {
    const { status } = await http.request({
      method: "HEAD",
      url: `${hub}/${hubModel}/resolve/main/config.json`,
      signal,
    });
    return status < 400 ? undefined : `${hub} answers ${status} for ${hubModel}`;
  } catch (error) {
    const reason = signal.aborted ? `no response within ${probeTimeoutMs / 1000} s` : messageOf(error);
    return `${hub} cannot be reached: ${reason}`;
  } finally {
    await http.close();
  }
}

/** Writes a valid safetensors file of random numbers. */
export async function generateModel(directory: string): Promise<QuickstartModel> {
  const weights = safetensors([generatedBytes]);
  await mkdir(directory, { recursive: true });
  await writeFile(join(directory, "model.safetensors"), randomFillSync(weights, weights.length - generatedBytes));
  await writeFile(join(directory, "config.json"), JSON.stringify({ model_type: "random" }));
  return { directory, name: "local/random-weights" };
}

/** A directory of the user's. The Hub's cache keeps a model as `models--org--name/snapshots/COMMIT`. */
export function ownModel(directory: string): QuickstartModel {
  const cached = /\/models--([^/]+)\/snapshots\/[^/]+$/.exec(directory)?.[1];
  const name = cached?.replace("--", "/") ?? `local/${hubName(basename(directory))}`;
  return { directory, name };
}

/** As Hub clients accept names: words with single dots and hyphens between them. */
function hubName(text: string): string {
  const words = text.replace(/\W+/g, (between) => (between === "." ? "." : "-"));
  return words.slice(0, 96).replace(/^\W+|\W+$/g, "") || "model";
}
