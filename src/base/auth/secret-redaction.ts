/**
 * Removes secrets from support bundles, spans and displayed settings. Secrets are not meant to reach logs, errors or status replies at all; this is
 * a second defence, which recognizes them by field name, by form and by value. When in doubt, it removes too much.
 */

const mask = "***";
/** Shorter values would match ordinary words and numbers. */
const knownLengthMin = 8;
/** The documented S3 secret of `headpond up`, which also begins every metric name. */
const publicSecret = "headpond";

const secretName =
  /secret|passw|token|credential|authorization|cookie|signature|connection[-_]?string|(access|account|api|private|signing|encryption|s3)[-_]?keys?([-_]?id)?$/i;
/** Names whose value says where a secret is kept. */
const locationName = /(file|path|dir)$/i;
const reference = /^(env|file):/;

const url = /([a-z][a-z0-9+.-]{0,20}):\/\/([^\s"<>\\]+)/gi;
const assignment =
  /((?:secret|passw|token|credential|signature|key|\bsig)[\w-]{0,30}(?:=|": ?))("[^"]*"|[^\s&,;"<]+)/gi;
const secretForms = [
  /-----BEGIN [A-Z ]{0,20}PRIVATE KEY-----[^-]*(?:-----END [A-Z ]{0,20}PRIVATE KEY-----)?/g,
  /\b(?:Bearer|Basic) [\w+/=.~-]{8,}/g,
  // Tokens of Headpond, the Hub, webhooks and Google; JWTs; AWS key ids.
  /\b(?:hp_|whsec_|ya29\.)[\w+/=.-]{8,}|\bhf_[A-Za-z0-9]{16,}/g,
  /\beyJ[\w-]{8,}(?:\.[\w-]*){0,2}/g,
  /\bA[KS]IA[A-Z0-9]{16}\b/g,
];

export class SecretRedactor {
  readonly #known: readonly string[];

  /** `known`: values that are removed wherever they appear. */
  constructor(known: readonly string[]) {
    this.#known = known
      .filter((value) => value.length >= knownLengthMin && value !== publicSecret)
      .flatMap((value) => [...new Set([value, encodeURIComponent(value.toWellFormed())])])
      .toSorted((a, b) => b.length - a.length);
  }

  text(text: string): string {
    let shown = text.replace(url, (_all, scheme: string, rest: string) => redactUrl(scheme, rest));
    for (const value of this.#known) shown = shown.replaceAll(value, mask);
    for (const form of secretForms) shown = shown.replace(form, mask);
    return shown.replace(assignment, (_all, name: string, value: string) =>
      value.startsWith('"') ? `${name}"${mask}"` : `${name}${mask}`,
    );
  }

  /** Redacts a JSON value. Every string below a field with a secret's name is masked, unless it is a reference. */
  value(value: unknown, isSecret = false): unknown {
    if (typeof value === "string") return isSecret && !reference.test(value) ? mask : this.text(value);
    if (typeof value !== "object" || value === null) return value;
    if (Array.isArray(value)) return value.map((item) => this.value(item, isSecret));
    return Object.fromEntries(
      Object.entries(value).map(([name, item]) => [this.text(name), this.value(item, isSecret || namesSecret(name))]),
    );
  }
}

/** The values of variables or options with a secret's name, the credentials in addresses, and OTLP headers. */
export function secretsIn(variables: Readonly<Record<string, string | undefined>>): string[] {
  return Object.entries(variables).flatMap(([name, value = ""]) => {
    if (/^OTEL_\w+_HEADERS$/.test(name)) return value.split(",").flatMap(headerSecrets);
    if (!/_proxy$|^OTEL_\w+_ENDPOINT$/i.test(name))
      return namesSecret(name) && !reference.test(value) ? [value.trim()] : [];
    const userinfo = /^(?:\w+:\/\/)?(.*)@/.exec(value)?.[1];
    return userinfo === undefined ? [] : [userinfo, userinfo.slice(userinfo.indexOf(":") + 1)];
  });
}

/** Removes what is certainly a credential, and keeps paths: a URL's userinfo and query, and a private key's PEM text. */
export function withoutCredentials(text: string): string {
  if (/PRIVATE KEY-----/.test(text)) return mask;
  return text.replace(url, (_all, scheme: string, rest: string) => redactUrl(scheme, rest, true));
}

/** The value of `name=value`, as written and decoded, and without a scheme such as `Bearer`. */
function headerSecrets(pair: string): string[] {
  const written = pair.slice(pair.indexOf("=") + 1).trim();
  const decoded = written.replace(/%([\da-f]{2})/gi, (_all, hex: string) =>
    String.fromCharCode(Number.parseInt(hex, 16)),
  );
  return [written, decoded, decoded.slice(decoded.indexOf(" ") + 1)];
}

function namesSecret(name: string): boolean {
  return secretName.test(name) && !locationName.test(name);
}

/** Removes userinfo, query and fragment, and the path of an HTTP URL, which is the secret of many webhooks. */
function redactUrl(scheme: string, text: string, keepsPath = false): string {
  const end = /[.,:;)']{1,3}$/.exec(text)?.[0] ?? "";
  const [, authority = "", path = "", query = ""] =
    /^([^/?#]*)([^?#]*)(.*)$/.exec(text.slice(0, text.length - end.length)) ?? [];
  // A password may contain an unescaped `/`, `?` or `#`.
  if (authority.includes(":") && `${path}${query}`.includes("@")) return `${scheme}://${mask}${end}`;
  const host = authority.includes("@") ? `${mask}${authority.slice(authority.lastIndexOf("@"))}` : authority;
  const shownPath = !keepsPath && /https?$/i.test(scheme) && path.length > 1 ? `/${mask}` : path;
  return `${scheme}://${host}${shownPath}${query === "" ? "" : `?${mask}`}${end}`;
}
