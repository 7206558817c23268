/**
 * The canonical URI encoding of signatures (AWS: "Create a canonical request"): upper-case percent-encoded UTF-8 for
 * everything except letters, digits and `-._~`. Clients may send a different encoding than they signed.
 */

import { compareText } from "../../base/compare.ts";
import { percentEncode } from "../../base/uri-encoding.ts";
import { S3Error } from "./s3-error.ts";

const plainPath = /^[A-Za-z0-9\-._~/]*$/;
const plainText = /^[A-Za-z0-9\-._~]*$/;

/** Keeps slashes. */
export function encodeUriPath(path: string): string {
  return plainPath.test(path) ? path : path.split("/").map(percentEncode).join("/");
}

/** Throws `InvalidURI`. */
export function decodeUri(text: string): string {
  if (!text.includes("%")) return text;
  try {
    return decodeURIComponent(text);
  } catch (error) {
    throw new S3Error("InvalidURI", "The URI is not percent-encoded UTF-8.", { cause: error });
  }
}

/** Returns the sorted query without the signature. Throws `InvalidURI`. */
export function canonicalQuery(query: string): string {
  if (query === "") return "";
  const pairs: { readonly name: string; readonly value: string }[] = [];
  for (const pair of query.split("&")) {
    if (pair === "") continue;
    const equals = pair.indexOf("=");
    const name = respell(equals === -1 ? pair : pair.slice(0, equals));
    if (name === "X-Amz-Signature") continue;
    pairs.push({ name, value: equals === -1 ? "" : respell(pair.slice(equals + 1)) });
  }
  pairs.sort((a, b) => compareText(a.name, b.name) || compareText(a.value, b.value));
  return pairs.map(({ name, value }) => `${name}=${value}`).join("&");
}

/** In a query, a plus is a space. */
function respell(text: string): string {
  return plainText.test(text) ? text : percentEncode(decodeUri(text.replaceAll("+", " ")));
}
