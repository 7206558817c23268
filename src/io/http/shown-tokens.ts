/**
 * Parses the `Authorization` header into a cluster token (`hp_…` or a JWT), a Hub token, or both joined by a plus,
 * because stock clients have only one token variable. Accepts `Bearer` (RFC 6750) and the password of `Basic`, for
 * browsers, `curl -u` and mirrors. Anything that is not a cluster token counts as a Hub token, since those have had
 * several formats. Each token is passed only to its own verifier.
 */

export type PresentedTokens = {
  readonly own?: string;
  readonly hub?: string;
};

const nothing: PresentedTokens = Object.freeze({});
const ownPattern = /^(?:hp_|eyJ[\w-]*\.[\w-]+\.[\w-]+$)/;
/** The `WWW-Authenticate` challenges (RFC 9110, 11.6.1). */
export const tokenChallenge: readonly string[] = ['Bearer realm="headpond"', 'Basic realm="headpond", charset="UTF-8"'];

export function parseAuthorization(headers: Readonly<Record<string, string | undefined>>): PresentedTokens {
  const { authorization } = headers;
  if (authorization === undefined) return nothing;
  const [, scheme = "", value = ""] = /^(bearer|basic) +(\S+) *$/i.exec(authorization) ?? [];
  const text = scheme.toLowerCase() === "basic" ? passwordIn(value) : value;
  if (text === "") return nothing;
  const parts = text.split("+");
  const own = parts.find((part) => ownPattern.test(part));
  if (own === undefined) return { hub: text };
  const rest = parts.filter((part) => part !== own).join("+");
  return rest === "" ? { own } : { own, hub: rest };
}

/** For the nodes' secret, which has no form of its own. */
export function anyToken(headers: Readonly<Record<string, string | undefined>>): string | undefined {
  const { own, hub } = parseAuthorization(headers);
  return own ?? hub;
}

/** The password of `user:password`, or the user if the password is empty. */
function passwordIn(encoded: string): string {
  const text = Buffer.from(encoded, "base64").toString("utf8");
  const colon = text.indexOf(":");
  const password = text.slice(colon + 1).trim();
  return password === "" ? text.slice(0, Math.max(0, colon)).trim() : password;
}
