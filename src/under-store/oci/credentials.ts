/** Finds a repository's credentials in a mount's options, or in a Docker configuration such as a pull Secret. */

import { HeadpondError } from "../../base/errors.ts";
import type { OptionReader } from "../options.ts";
import { type Fields, fieldsOf, parseFields, textOf } from "./json.ts";
import { normalRegistry, type OciReference } from "./reference.ts";

export type Credentials =
  /** `remedy` is for the message if the registry requires a login. */
  | { readonly kind: "none"; readonly remedy: string }
  /** `basic` is `USER:PASSWORD` in base64. */
  | { readonly kind: "password"; readonly basic: string }
  /** An OAuth 2 refresh token, which Docker calls an identity token. */
  | { readonly kind: "refresh-token"; readonly token: string };

/** Reads the files that the options name, on every call. Throws `invalid`. */
export async function readCredentials(options: OptionReader, reference: OciReference): Promise<Credentials> {
  const [config, username, password] = await Promise.all(
    ["dockerConfig", "username", "password"].map((name) => options.secret(name)),
  );
  if (username === undefined && password === undefined) {
    if (config !== undefined) return credentialsInConfig(config, reference);
    return { kind: "none", remedy: "set option dockerConfig, or username and password" };
  }
  if (config === undefined && username !== undefined && password !== undefined)
    return withPassword(`${username}:${password}`);
  throw new HeadpondError("invalid", "set either option dockerConfig, or both username and password");
}

/** The entry with the longest matching path wins, and then one without wildcards. */
export function credentialsInConfig(text: string, reference: OciReference): Credentials {
  const config = parseFields(text);
  if (config === undefined) {
    const remedy = "write file:/path/config.json, for a file of at most 64 KiB";
    throw new HeadpondError("invalid", `option dockerConfig is not a JSON object: ${remedy}`);
  }
  // The older `.dockercfg` has its entries at the top.
  const entries = Object.entries(fieldsOf(config["auths"] ?? config)).flatMap(([key, entry]) => {
    const rank = rankOf(key, reference);
    const credentials = credentialsOf(fieldsOf(entry));
    return rank === undefined || credentials === undefined ? [] : [{ rank, credentials }];
  });
  const [best] = entries.sort((a, b) => b.rank - a.rank);
  if (best !== undefined) return best.credentials;
  const hasHelper = config["credsStore"] !== undefined || config["credHelpers"] !== undefined;
  const note = hasHelper ? " (credential helpers are not run)" : "";
  return { kind: "none", remedy: `add a login for ${reference.registry} to option dockerConfig${note}` };
}

/** Undefined unless the key matches. Keys look like `host:5000`, `*.example.com/team` or `https://host/v1/`. */
function rankOf(key: string, { registry, repository }: OciReference): number | undefined {
  const [host = "", ...path] = key
    .replace(/^https?:\/\//i, "")
    .split("/")
    .filter(Boolean);
  if (path[0] === "v1" || path[0] === "v2") path.shift();
  const labelsOf = (name: string): string[] => normalRegistry(name.replace(/:443$/, "")).split(/\.|(?=:)/);
  const pattern = labelsOf(host);
  const labels = labelsOf(registry);
  const names = repository.split("/");
  const isMatch =
    pattern.length === labels.length &&
    labels.every((label, i) =>
      label.startsWith(":") ? pattern[i] === label : matchesLabel(pattern[i] ?? "", label),
    ) &&
    path.every((name, i) => name === names[i]);
  return isMatch ? 2 * path.length + Number(!host.includes("*")) : undefined;
}

/** `*` stands for any characters, as in `*-docker.pkg.dev`. */
function matchesLabel(pattern: string, label: string): boolean {
  const [prefix = "", ...parts] = pattern.split("*");
  const suffix = parts.pop();
  if (suffix === undefined) return pattern === label;
  let end = prefix.length;
  for (const part of parts) {
    const found = label.indexOf(part, end);
    if (found === -1) return false;
    end = found + part.length;
  }
  return label.startsWith(prefix) && label.slice(end).endsWith(suffix);
}

function credentialsOf(entry: Fields): Credentials | undefined {
  const token = textOf(entry["identitytoken"]);
  if (token !== undefined) return { kind: "refresh-token", token };
  const [auth, username, password] = ["auth", "username", "password"].map((name) => textOf(entry[name]));
  // `echo USER:PASSWORD | base64` leaves a line end in it.
  if (auth !== undefined)
    return withPassword(
      Buffer.from(auth, "base64")
        .toString()
        .replace(/\r?\n$/, ""),
    );
  return username === undefined || password === undefined ? undefined : withPassword(`${username}:${password}`);
}

export function withPassword(pair: string): Credentials {
  return { kind: "password", basic: Buffer.from(pair).toString("base64") };
}
