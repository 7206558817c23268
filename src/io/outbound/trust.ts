/**
 * The CAs that servers outside the cluster are verified against: Node's (with `NODE_EXTRA_CA_CERTS`), the system's, and
 * those in named files. A changed file takes effect for the next connection. An intermediate CA is trusted without its
 * root, because companies often distribute only that.
 */

import { readdirSync, statSync } from "node:fs";
import type tls from "node:tls";
import { BoundedMap } from "../../base/bounded-map.ts";
import { errnoOf, HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { certificatesIn, pemsIn } from "../tls/certificates.ts";
import { clientKeyExchange } from "../tls/key-exchange.ts";
import { isPemText, readPem } from "../tls/pem-file.ts";

export type AuthoritySource = {
  /** The variable or option that gave it, for messages. */
  readonly name: string;
  /** PEM text, or the path of a PEM file or of a directory of such files. */
  readonly source: string;
};

/** PEM texts, by their text without white space, since bundles break their lines differently. */
type Authorities = Map<string, string>;

export type Trust = {
  readonly context: tls.SecureContext;
  /** Sources that could not be read. They are reported only with an untrusted certificate, which they may explain. */
  readonly problems: readonly string[];
};

/** A context takes about 100 ms to build, so all clients of a thread share them. */
const contextsMax = 32;
const contexts = new BoundedMap<string, Trust>({ entriesMax: contextsMax });

export function trustOf(sources: readonly AuthoritySource[]): Trust {
  const key = JSON.stringify(sources.map((each) => [each, stampOf(each.source)]));
  const trust = contexts.get(key) ?? buildTrust(sources);
  contexts.set(key, trust);
  return trust;
}

/**
 * The certificates of a source that are not `known`. Throws `invalid` if it is unreadable or has none. Variables
 * often name the system's own bundle, and parsing that again would delay the first connection of each thread.
 */
export function readAuthorities({ name, source }: AuthoritySource, known: Authorities = new Map()): Authorities {
  const what = isPemText(source) ? name : `${name} (${source.slice(0, 200)})`;
  try {
    const text = !isPemText(source) && statSync(source).isDirectory() ? readDirectory(source) : readPem(source);
    const added = [...distinct(pemsIn(what, text))].filter(([key]) => !known.has(key));
    return new Map(added.map(([key, pem]) => [key, String(certificatesIn(what, pem))]));
  } catch (error) {
    if (isHeadpondError(error)) throw error;
    throw new HeadpondError("invalid", `${what} cannot be read on this machine: ${errnoOf(error)}`, { cause: error });
  }
}

/** Node's and the system's CAs. */
export function systemAuthorities(): Authorities {
  // Loaded on demand: it would be a third of a short command's start-up time.
  const { getCACertificates } = process.getBuiltinModule("node:tls");
  return distinct([...getCACertificates("default"), ...getCACertificates("system")]);
}

function distinct(pems: readonly string[]): Authorities {
  return new Map(pems.map((pem) => [pem.replace(/\s/g, ""), pem]));
}

function buildTrust(sources: readonly AuthoritySource[]): Trust {
  const all = systemAuthorities();
  const problems: string[] = [];
  for (const source of sources) {
    try {
      for (const [key, pem] of readAuthorities(source, all)) all.set(key, pem);
    } catch (error) {
      problems.push((error as Error).message);
    }
  }
  const ca = [...all.values()];
  const { createSecureContext } = process.getBuiltinModule("node:tls");
  return { context: createSecureContext({ ca, allowPartialTrustChain: true, ...clientKeyExchange }), problems };
}

function readDirectory(directory: string): string {
  const texts = readdirSync(directory).map((name) => {
    try {
      return statSync(`${directory}/${name}`).isFile() ? readPem(`${directory}/${name}`) : "";
    } catch {
      // Such directories also hold broken links, private keys and Java key stores.
      return "";
    }
  });
  return [...new Set(texts)].join("\n");
}

/** Changes when a file is written or replaced, or when a directory's entries change. */
function stampOf(source: string): string {
  if (isPemText(source)) return "";
  try {
    const { ino, size, ctimeMs } = statSync(source);
    return `${ino} ${size} ${ctimeMs}`;
  } catch {
    return "unreadable";
  }
}
