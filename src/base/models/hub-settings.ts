/** The `hub.*` settings, and the mount of the whole Hub that they describe. */

import type { Static } from "typebox";
import { Type } from "../schema.ts";

/** Where a cluster looks for models by name. */
export const HubSettings = Type.Object({
  /** Directory whose `org/name` subdirectories take precedence over the Hub (`gateways.hubRoot`). */
  root: Type.String(),
  /** Mount point of the Hub. */
  path: Type.String(),
  /** `off` if nothing is fetched from the Hub. */
  endpoint: Type.String(),
  /** File with the cluster's own token, on all masters and workers. */
  tokenFile: Type.Optional(Type.String()),
  /** Patterns of repositories that may be fetched. `*` matches any text without a slash. */
  allow: Type.Array(Type.String()),
  deny: Type.Array(Type.String()),
});
export type HubSettings = Static<typeof HubSettings>;

export const hubSettingsDefault: HubSettings = {
  root: "/models",
  path: "/hub",
  endpoint: "https://huggingface.co",
  allow: ["*/*", "*"],
  deny: [],
};

/** The Hub compares names case-insensitively. */
export function namePattern(pattern: string): RegExp {
  const escaped = pattern.replace(/[.+?^${}()|[\]\\]/g, "\\$&").replaceAll("*", "[^/]*");
  return new RegExp(`^${escaped}$`, "i");
}

/** Whether a pattern that matches the repository spells out its organization. That hands the name back to the Hub. */
export function namesOrganization(allow: readonly string[], name: string): boolean {
  return allow.some((pattern) => /^[^*/]+(?:\/|$)/.test(pattern) && namePattern(pattern).test(name));
}

/** The URI of a mount of the whole Hub. */
export const wholeHubUri = "hf://";

/** The options with which the Hub is mounted on first use. */
export function hubMountOptions({
  endpoint,
  tokenFile,
}: Pick<HubSettings, "endpoint" | "tokenFile">): Record<string, string> {
  return { sync: "1m", endpoint, ...(tokenFile === undefined ? {} : { token: `file:${tokenFile}` }) };
}

/** Whether a mount has only the options of `hubMountOptions`. Others were made by hand. */
export function isAutomaticHubMount(mount: {
  readonly uri: string;
  readonly options?: Readonly<Record<string, string>> | undefined;
}): boolean {
  const { sync, endpoint, token = "file:", ...others } = mount.options ?? {};
  const hasOwnOptions = sync === "1m" && endpoint !== undefined && token.startsWith("file:");
  return mount.uri === wholeHubUri && hasOwnOptions && Object.keys(others).length === 0;
}

/** Whether the endpoint or the token file differs from its default. */
export function hasOwnHubSource({ endpoint, tokenFile }: Pick<HubSettings, "endpoint" | "tokenFile">): boolean {
  return endpoint !== "off" && (tokenFile !== undefined || endpoint !== hubSettingsDefault.endpoint);
}

/** The directory whose `org/name` children are the repositories of each kind. */
export const hubRootsDefault = {
  model: "/models",
  dataset: "/datasets",
  space: "/spaces",
  kernel: "/kernels",
};
