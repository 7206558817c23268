/** The variables by which an engine's Hub clients find the cache of links and the run's mirror. Pure. */

import type { Environment } from "../artifacts/engine-process.ts";

/**
 * - `offline`: clients read only the cache of links.
 * - `mirror`: they download through the run's mirror.
 * - `open`: that mirror also passes uploads, and whatever the cluster does not have, to the Hub.
 */
export type HubMode = "offline" | "mirror" | "open";

/** Reads the user's choice as huggingface_hub does. */
export function hubModeOf({ HF_HUB_OFFLINE, TRANSFORMERS_OFFLINE }: Environment): HubMode {
  if (/^(?:1|on|yes|true)$/i.test(HF_HUB_OFFLINE || TRANSFORMERS_OFFLINE || "")) return "offline";
  return HF_HUB_OFFLINE === undefined ? "mirror" : "open";
}

type Hub = {
  readonly cache: string;
  /** Absent for an offline engine. */
  readonly endpoint: string | undefined;
  /** Another cache, with kernels that the engine must still find. */
  readonly kernelsCache: string | undefined;
};

export function engineEnvironment({ cache, endpoint, kernelsCache }: Hub, given: Environment): Environment {
  return {
    // llama.cpp fetches nothing after its start, and finds its files sooner this way.
    LLAMA_OFFLINE: "1",
    LLAMA_ARG_OFFLINE: "1",
    KERNELS_CACHE: kernelsCache,
    // A cache of the engine's own may remember Xet hashes, which only the Hub serves.
    ...(hubModeOf(given) === "mirror" ? { HF_HUB_DISABLE_XET: "1" } : {}),
    ...given,
    ...(endpoint === undefined ? { HF_HUB_OFFLINE: "1" } : { HF_ENDPOINT: endpoint, ...withoutProxy(given) }),
    HF_HUB_CACHE: cache,
    // These take precedence over `HF_HUB_CACHE`.
    LLAMA_CACHE: undefined,
    TRANSFORMERS_CACHE: undefined,
    SENTENCE_TRANSFORMERS_HOME: undefined,
  };
}

/** A proxy cannot reach the mirror, and must not see its address. Programs disagree on which spelling counts. */
function withoutProxy(given: Environment): Environment {
  if (!Object.keys(given).some((name) => /^(?:https?|all)_proxy$/i.test(name))) return {};
  const { NO_PROXY, no_proxy } = given;
  const extended = (hosts: string | undefined): string =>
    hosts?.trim() === "*" ? "*" : [hosts, "127.0.0.1"].filter(Boolean).join(",");
  return { NO_PROXY: extended(NO_PROXY || no_proxy), no_proxy: extended(no_proxy || NO_PROXY) };
}
