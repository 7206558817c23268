/** Types of settings (config.ts): the accepted syntax of each, and its parser. */

import {
  type Address,
  formatAddress,
  parseAddressSetting,
  parseMasterAddress,
  parseMasterAddresses,
} from "./address.ts";
import { anonymousCaller, type Grant, isPrintableName, rights, type TokenIssuer } from "./auth/access.ts";
import { checkIssuers } from "./auth/issuers.ts";
import { checkTeam, quotaBytes } from "./auth/quotas.ts";
import { HeadpondError } from "./errors.ts";
import { parseMasterId } from "./ids.ts";
import { checkLabels, type Labels } from "./labels.ts";
import { parsePath } from "./path.ts";
import { type Place, parsePlace } from "./place.ts";
import { parseDurationMs, parseSizeSetting } from "./units.ts";

/** One cache directory. An undefined capacity means 90 % of its file system. */
export type CacheDirectorySetting = { readonly path: string; readonly capacityBytes: number | undefined };

export type Setting<T> = {
  readonly kind: string;
  /** The default, as it would be written in a file. */
  readonly initial: unknown;
  readonly help: string;
  /** Throws `invalid`. The message does not include the key. */
  readonly parse: (raw: unknown) => T;
  /** Masks the secrets in a value, parsed or not. With it, `parse` must keep values out of its errors. */
  readonly shown?: (raw: unknown) => unknown;
};

/** Word processors and chat tools substitute typographic quotes, which YAML treats as part of the value. */
export const typographicQuotes = /^[“”„«»‘’‚]|[“”«»‘’]$/u;

export function wrong(raw: unknown, wanted: string): HeadpondError {
  return new HeadpondError("invalid", `${JSON.stringify(raw)} is not ${wanted}`);
}

export function text(initial: string, help: string): Setting<string> {
  const parse = (raw: unknown): string => {
    if (typeof raw !== "string" || raw === "") throw wrong(raw, "a text");
    return raw;
  };
  return { kind: "text", initial, help, parse };
}

export function masterId(initial: string, help: string): Setting<string> {
  return { kind: "text", initial, help, parse: parseMasterId };
}

export function optionalText(help: string): Setting<string | undefined> {
  const parse = (raw: unknown): string | undefined => (raw === undefined || raw === null ? undefined : String(raw));
  return { kind: "text", initial: undefined, help, parse };
}

export function optionalSecret(help: string): Setting<string | undefined> {
  return { ...optionalText(help), shown: () => "***" };
}

export function duration(initial: string, help: string): Setting<number> {
  return { kind: "duration", initial, help, parse: (raw) => parseDurationMs(scalar(raw)) };
}

export function size(initial: string, help: string): Setting<number> {
  return { kind: "size", initial, help, parse: (raw) => parseSizeSetting(scalar(raw)) };
}

export function optionalSize(help: string): Setting<number | undefined> {
  const parse = (raw: unknown): number | undefined =>
    raw === undefined || raw === null ? undefined : parseSizeSetting(scalar(raw));
  return { kind: "size", initial: undefined, help, parse };
}

function scalar(raw: unknown): string | number {
  if (typeof raw !== "string" && typeof raw !== "number") throw wrong(raw, "a number with a unit");
  return raw;
}

export function integer(initial: number, min: number, max: number, help: string): Setting<number> {
  const parse = (raw: unknown): number => {
    const value = typeof raw === "string" && /^[0-9]+$/.test(raw) ? Number(raw) : raw;
    if (!Number.isInteger(value) || (value as number) < min || (value as number) > max) {
      throw wrong(raw, `a whole number from ${min} to ${max}`);
    }
    return value as number;
  };
  return { kind: "number", initial, help, parse };
}

export function integerOrAuto(min: number, max: number, help: string): Setting<number | "auto"> {
  const { parse } = integer(min, min, max, help);
  return { kind: "number \\| auto", initial: "auto", help, parse: (raw) => (raw === "auto" ? raw : parse(raw)) };
}

export function choice<const T extends string>(initial: NoInfer<T>, values: readonly T[], help: string): Setting<T> {
  const parse = (raw: unknown): T => {
    // YAML parses `on` as a string and `true` as a boolean.
    const typed = typeof raw === "boolean" ? (raw ? "on" : "off") : String(raw).trim().toLowerCase();
    const value = values.find((candidate) => candidate.toLowerCase() === typed);
    if (value === undefined) throw wrong(raw, `one of ${values.join(", ")}`);
    return value;
  };
  return { kind: values.join(" \\| "), initial, help, parse };
}

export function flag(help: string): Setting<boolean> {
  const { parse } = choice("off", ["true", "false", "on", "off", "yes", "no", "1", "0"], help);
  return { kind: "true \\| false", initial: false, help, parse: (raw) => /^(true|on|yes|1)$/.test(parse(raw)) };
}

/** Like `choice`, for a default that depends on other settings. `help` explains it. */
export function optionalChoice<const T extends string>(values: readonly T[], help: string): Setting<T | undefined> {
  const { kind, parse } = choice(values[0] as NoInfer<T>, values, help);
  return {
    kind,
    initial: undefined,
    help,
    parse: (raw) => (raw === undefined || raw === null ? undefined : parse(raw)),
  };
}

export function masters(initial: readonly string[], help: string): Setting<readonly string[]> {
  const parse = (raw: unknown): readonly string[] => {
    const found = typeof raw === "string" ? parseMasterAddresses(raw) : Array.isArray(raw) ? raw.map(parseMaster) : [];
    if (found.length === 0) throw wrong(raw, "a list of masters, e.g. [h1:7070, h2:7070]");
    return found.map(formatAddress);
  };
  return { kind: "list", initial, help, parse };
}

function parseMaster(raw: unknown): Address {
  if (typeof raw !== "string") throw wrong(raw, "a master's address, e.g. h1:7070");
  return parseMasterAddress(raw);
}

/** A map of strings; in string form `endpoint=https://h,region=eu`. */
export function texts(help: string): Setting<Readonly<Record<string, string>>> {
  const parse = (raw: unknown): Readonly<Record<string, string>> => {
    const given: unknown =
      typeof raw === "string"
        ? Object.fromEntries(
            raw.split(",").map((item) => [item.split("=")[0]?.trim(), item.slice(item.indexOf("=") + 1).trim()]),
          )
        : raw;
    if (typeof given !== "object" || given === null || Array.isArray(given)) throw wrong(raw, "{ name: value, ... }");
    return Object.fromEntries(Object.entries(given).map(([name, value]) => [name, String(value)]));
  };
  return { kind: "map of texts", initial: {}, help, parse };
}

/** The options that are known not to be secret. A misspelt or new one is hidden. */
const publicStoreOptions = [
  "endpoint",
  "region",
  "pathStyle",
  "anonymous",
  "userProject",
  "mount",
  "ca",
  "requestTimeout",
  "requestsMax",
];

export function isSecretStoreOption(name: string, value: string): boolean {
  return !publicStoreOptions.includes(name) && !/^(env|file):/.test(value);
}

/** Options of a store, some of which are secrets; in string form `name=value,...`. */
export function storeOptions(help: string): Setting<Readonly<Record<string, string>>> {
  const plain = texts(help);
  const parse = (raw: unknown): Readonly<Record<string, string>> => {
    // An item without a name would become a name, which is shown. It may be the rest of a secret with a comma.
    const isPairs = typeof raw === "string" && raw.split(",").every((item) => /^\s*(\w+\s*=|$)/.test(item));
    const isMap = typeof raw === "object" && raw !== null && Object.keys(raw).every((name) => /^[a-z]\w*$/i.test(name));
    if (!isPairs && (!isMap || Array.isArray(raw)))
      throw new HeadpondError("invalid", "it is not { name: value, ... }");
    const options = plain.parse(raw);
    const quoted = Object.keys(options).find((name) => typographicQuotes.test(options[name] ?? ""));
    if (quoted !== undefined) throw new HeadpondError("invalid", `${quoted} is in typographic quotes: use "`);
    return options;
  };
  const shown = (raw: unknown): unknown =>
    Object.fromEntries(
      Object.entries(parse(raw)).map(([name, value]) => [name, isSecretStoreOption(name, value) ? "***" : value]),
    );
  return { ...plain, parse, shown };
}

/** Worker labels; in string form `gpu=h100,pool=batch`. */
export function labels(help: string): Setting<Labels> {
  const { parse } = texts(help);
  return { kind: "map of labels", initial: {}, help, parse: (raw) => checkLabels(raw === "" ? {} : parse(raw)) };
}

/** Limits by team; in string form `*=50%,chat=2TiB`. */
export function quotas(help: string): Setting<Readonly<Record<string, string>>> {
  const parse = (raw: unknown): Readonly<Record<string, string>> => {
    const all = raw === "" ? {} : texts(help).parse(raw);
    for (const [team, limit] of Object.entries(all)) {
      checkTeam(team);
      quotaBytes(limit, 0);
    }
    return all;
  };
  return { kind: "map of quotas", initial: {}, help, parse };
}

/** A part of a file system: a size, or a share of its total size. */
export type Space = { readonly bytes: number } | { readonly share: number };

export function optionalSpace(help: string): Setting<Space | undefined> {
  const parse = (raw: unknown): Space | undefined => {
    if (raw === undefined || raw === null) return undefined;
    if (!String(raw).includes("%")) return { bytes: parseSizeSetting(scalar(raw)) };
    const percent = /^\s*(\d{1,2}(?:\.\d+)?)\s*%\s*$/.exec(String(raw))?.[1];
    if (percent === undefined) throw wrong(raw, "a percentage below 100, e.g. 20%");
    return { share: Number(percent) / 100 };
  };
  return { kind: "size \\| percentage", initial: undefined, help, parse };
}

export function grants(help: string): Setting<readonly Grant[]> {
  const parse = (raw: unknown): readonly Grant[] => {
    if (!Array.isArray(raw)) throw wrong(raw, "a list of { to, right, path }");
    const all = raw.map((item: unknown): Grant => {
      const { to, right: word, path, ...rest } = { ...(item as object) } as Record<string, unknown>;
      if (typeof path !== "string" || Object.keys(rest).length > 0) throw wrong(item, "{ to, right, path }");
      if (typeof to !== "string" || to === anonymousCaller.name || !isPrintableName(to.replace(/^group:/, ""))) {
        throw wrong(to, "a name, group:NAME or everyone");
      }
      const right = rights.find((candidate) => candidate === word);
      if (right === undefined) throw wrong(word, `one of ${rights.join(", ")}`);
      return { to, right, path: parsePath(path) };
    });
    const twice = all.find((grant, i) => all.findIndex(({ to, path }) => to === grant.to && path === grant.path) < i);
    if (twice !== undefined) throw new HeadpondError("invalid", `${twice.to} has two grants on ${twice.path}`);
    return all;
  };
  return { kind: "list of { to, right, path }", initial: [], help, parse };
}

/** A map of secrets; in string form `name=secret,...`. Errors never include a secret. */
export function secrets(help: string): Setting<Readonly<Record<string, string>>> {
  const wanted = "it is not { name: secret, ... }, with the secrets in quotes";
  const parse = (raw: unknown): Readonly<Record<string, string>> => {
    const pairs = typeof raw === "string" ? raw.split(",").map(splitPair) : Object.entries(raw ?? {});
    for (const [name, secret] of pairs) {
      // A secret parsed as a number has already lost its leading zeros.
      if (Array.isArray(raw) || name === "" || typeof secret !== "string" || secret === "") {
        throw new HeadpondError("invalid", wanted);
      }
    }
    return Object.fromEntries(pairs) as Record<string, string>;
  };
  const shown = (raw: unknown): unknown => Object.fromEntries(Object.keys(parse(raw)).map((name) => [name, "***"]));
  return { kind: "map of secrets", initial: {}, help, parse, shown };
}

function splitPair(text: string): readonly [name: string, value: string] {
  const equals = text.indexOf("=");
  return equals === -1 ? ["", ""] : [text.slice(0, equals).trim(), text.slice(equals + 1).trim()];
}

/** A list of names; in string form `a,b`. */
export function names(initial: readonly string[], help: string): Setting<readonly string[]> {
  const parse = (raw: unknown): readonly string[] => {
    const given: unknown = typeof raw === "string" ? raw.split(",").map((name) => name.trim()) : raw;
    if (!Array.isArray(given) || !given.every((name) => typeof name === "string")) throw wrong(raw, "a list of names");
    return given.filter((name) => name !== "");
  };
  return { kind: "list", initial, help, parse };
}

/** `off`, or an address with a scheme. */
export function endpointOrOff(initial: string, help: string): Setting<string | undefined> {
  const parse = (raw: unknown): string | undefined => {
    // YAML parses `off` as a string and `false` as a boolean.
    if (raw === false || (typeof raw === "string" && /^(?:off|false|no|none)$/i.test(raw.trim()))) return undefined;
    const url = typeof raw === "string" ? URL.parse(raw.trim()) : null;
    if (url === null || !/^https?:$/.test(url.protocol) || url.username !== "" || url.search !== "" || url.hash !== "")
      throw wrong(raw, "off, or an address as https://huggingface.co");
    return url.href.replace(/\/+$/, "");
  };
  return { kind: "address \\| off", initial, help, parse };
}

export function place(initial: string, help: string): Setting<Place> {
  return { kind: "place", initial, help, parse: (raw) => parsePlace(String(raw)) };
}

export function directories(
  initial: readonly { readonly path: string; readonly capacity?: string }[],
  help: string,
): Setting<readonly CacheDirectorySetting[]> {
  const parse = (raw: unknown): readonly CacheDirectorySetting[] => {
    const items: unknown = typeof raw === "string" ? raw.split(",").map(parseDirectoryText) : raw;
    if (!Array.isArray(items) || items.length === 0) throw wrong(raw, "a list of { path, capacity }");
    return items.map((item: unknown) => {
      const { path, capacity, ...rest } = (typeof item === "object" && item !== null ? item : {}) as Record<
        string,
        unknown
      >;
      if (typeof path !== "string" || !path.startsWith("/")) throw wrong(item, "{ path: /absolute, capacity: 3TiB }");
      const [other] = Object.keys(rest);
      if (other !== undefined) throw new HeadpondError("invalid", `unknown key ${other}: there are path and capacity`);
      return { path, capacityBytes: capacity === undefined ? undefined : parseSizeSetting(scalar(capacity)) };
    });
  };
  return { kind: "list of { path, capacity }", initial, help, parse };
}

/** `/nvme0=3TiB` or `/nvme0`. */
function parseDirectoryText(entry: string): { path: string; capacity?: string } {
  const [path = "", capacity] = entry.trim().split("=");
  return capacity === undefined ? { path } : { path, capacity };
}

/** Token issuers; in string form `https://login.example=headpond` (issuer and audience), separated by commas. */
export function issuers(help: string): Setting<readonly TokenIssuer[]> {
  const files = ["keysFile", "tokenFile", "ca"];
  const known = ["issuer", "audience", "keys", ...files, "name", "groups", "prefix"];
  const parse = (raw: unknown): readonly TokenIssuer[] => {
    if (typeof raw === "string" && /^\s*[[{]/.test(raw))
      throw wrong(raw, "valid JSON: put keys and values in double quotes");
    const items: unknown = typeof raw === "string" ? raw.split(",").map(parseIssuerText) : raw;
    if (!Array.isArray(items)) throw wrong(raw, "a list of { issuer, audience }");
    const all = items.map((item: unknown) => {
      const given = (typeof item === "object" && item !== null ? item : {}) as Record<string, unknown>;
      const other = Object.keys(given).find((key) => !known.includes(key));
      if (other !== undefined)
        throw new HeadpondError("invalid", `unknown key ${other}: there are ${known.join(", ")}`);
      const { issuer, audience, keys, name = "sub", groups = "groups", prefix = "" } = given;
      if (typeof issuer !== "string" || !URL.canParse(issuer)) throw wrong(issuer, "the address of an issuer");
      if (typeof audience !== "string" || audience === "") throw wrong(audience, "the audience that its tokens name");
      if (keys !== undefined && !URL.canParse(String(keys))) throw wrong(keys, "the address of its keys");
      if (typeof name !== "string" || name === "") throw wrong(name, "the name of one claim");
      if (typeof groups !== "string") throw wrong(groups, "the name of one claim");
      if (typeof prefix !== "string") throw wrong(prefix, 'a prefix: write it in quotes, e.g. "sso:"');
      const paths = Object.entries(given).filter(([key]) => files.includes(key));
      for (const [key, path] of paths)
        if (typeof path !== "string" || path === "") throw wrong(path, `a path for ${key}`);
      const parsed = { issuer, audience, name, groups, prefix, ...Object.fromEntries(paths) };
      return keys === undefined ? parsed : { ...parsed, keys: String(keys) };
    });
    checkIssuers(all);
    return all;
  };
  return { kind: `list of { ${known.join(", ")} }`, initial: [], help, parse };
}

function parseIssuerText(entry: string): { issuer: string; audience: string } {
  const equals = entry.lastIndexOf("=");
  return { issuer: entry.slice(0, equals).trim(), audience: entry.slice(equals + 1).trim() };
}

export function address(initial: string, help: string): Setting<Address> {
  return { kind: "address", initial, help, parse: parseAddressSetting };
}

export function optionalAddress(help: string): Setting<Address | undefined> {
  const parse = (raw: unknown): Address | undefined =>
    raw === undefined || raw === null ? undefined : parseAddressSetting(raw);
  return { kind: "address", initial: undefined, help: `${help} Disabled if not set.`, parse };
}

export function addresses(help: string): Setting<readonly Address[]> {
  const parse = (raw: unknown): readonly Address[] => {
    const items: unknown = typeof raw === "string" ? raw.split(",").map((item) => item.trim()) : raw;
    if (!Array.isArray(items)) throw wrong(raw, "a list of host:port");
    return items.map(parseAddressSetting);
  };
  return { kind: "list of addresses", initial: [], help, parse };
}

/** Member ids and addresses; in string form `m1=h1:7072,m2=h2:7072`. */
export function members(help: string): Setting<Readonly<Record<string, Address>>> {
  const parse = (raw: unknown): Readonly<Record<string, Address>> => {
    const given: unknown =
      typeof raw === "string" ? Object.fromEntries(raw.split(",").map((item) => item.trim().split("=", 2))) : raw;
    if (typeof given !== "object" || given === null || Array.isArray(given)) throw wrong(raw, "{ m1: h1:7072, ... }");
    const found = Object.entries(given).map(([id, at]) => [parseMasterId(id), parseAddressSetting(at)] as const);
    const twice = found.map(([, at]) => formatAddress(at)).find((at, i, all) => all.indexOf(at) !== i);
    if (twice !== undefined) throw new HeadpondError("invalid", `two members have the address ${twice}`);
    return Object.fromEntries(found);
  };
  return { kind: "map of id to address", initial: {}, help, parse };
}
