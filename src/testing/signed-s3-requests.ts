/** Requests as no SDK would send them, byte for byte, with a right signature: for tests of the S3 gateway. */

import http from "node:http";
import { canonicalRequest, deriveSigningKey, scopeText, sign, stringToSign } from "../gateway/s3/auth/signature.ts";
import { canonicalQuery, decodeUri, encodeUriPath } from "../gateway/s3/uri-encoding.ts";
import { digestHex } from "../io/hash/hash.ts";

export type S3Answer = { readonly status: number; readonly headers: http.IncomingHttpHeaders; readonly body: Buffer };

export type SentRequest = {
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: Uint8Array | string;
  /** The payload hash that is signed. Default: the body's SHA-256. */
  readonly payload?: string;
  /** Default: `headpond`, with the secret `headpond`. */
  readonly accessKeyId?: string;
  readonly secretAccessKey?: string;
  /** The time of the signature. Default: now. */
  readonly wallMs?: number;
};

export type SignedHead = {
  readonly headers: Readonly<Record<string, string>>;
  readonly time: string;
  readonly key: Uint8Array;
  readonly scope: string;
  readonly signature: string;
};

const scope = { region: "eu-north-1", service: "s3" };

/** The headers with which `target` is sent. */
export function signHead(method: string, endpoint: string, target: string, sent: SentRequest = {}): SignedHead {
  const { headers = {}, body = "", accessKeyId = "headpond", secretAccessKey = "headpond" } = sent;
  const time = new Date(sent.wallMs ?? Date.now()).toISOString().replace(/[-:]|\.[0-9]{3}/g, "");
  const [path = "", query = ""] = target.split("?", 2);
  const payload = sent.payload ?? digestHex("sha256", body);
  const all: Record<string, string> = {
    host: new URL(endpoint).host,
    "x-amz-date": time,
    "x-amz-content-sha256": payload,
    ...headers,
  };
  const signedHeaders = Object.keys(all).sort();
  const canonical = canonicalRequest({
    method,
    path: encodeUriPath(decodeUri(path)),
    query: canonicalQuery(query),
    headers: all,
    signedHeaders,
    payload,
  });
  const of = { ...scope, date: time.slice(0, 8) };
  const key = deriveSigningKey(secretAccessKey, of);
  const signature = sign(key, stringToSign(time, of, canonical));
  const credential = `${accessKeyId}/${scopeText(of)}`;
  const authorization = `AWS4-HMAC-SHA256 Credential=${credential}, SignedHeaders=${signedHeaders.join(";")}, Signature=${signature}`;
  return { headers: { ...all, authorization }, time, key, scope: scopeText(of), signature };
}

export function sendSigned(
  endpoint: string,
  method: string,
  target: string,
  sent: SentRequest = {},
): Promise<S3Answer> {
  return sendRaw(endpoint, method, target, signHead(method, endpoint, target, sent).headers, sent.body);
}

/** `target` goes out exactly as written. */
export function sendRaw(
  endpoint: string,
  method: string,
  target: string,
  headers: Readonly<Record<string, string | string[]>> = {},
  body?: Uint8Array | string,
): Promise<S3Answer> {
  const { hostname, port } = new URL(endpoint);
  return new Promise((resolve, reject) => {
    const request = http.request({ hostname, port, method, path: target, headers }, (response) => {
      const chunks: Buffer[] = [];
      response.on("data", (chunk: Buffer) => chunks.push(chunk));
      response.on("error", reject);
      response.on("end", () =>
        resolve({ status: response.statusCode ?? 0, headers: response.headers, body: Buffer.concat(chunks) }),
      );
    });
    request.on("error", reject);
    // With a text, Node would write the headers in the encoding of that.
    request.end(body === undefined ? undefined : Buffer.from(body));
  });
}

/** The code in an error's document. */
export function codeOf({ body }: S3Answer): string | undefined {
  return /<Code>([^<]*)<\/Code>/.exec(String(body))?.[1];
}
