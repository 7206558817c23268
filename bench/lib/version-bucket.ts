/** An S3 bucket with many generated versions of the model `rl`. It counts the requests of each round of polling. */

import { once } from "node:events";
import http from "node:http";
import type { AddressInfo } from "node:net";
import { safetensors } from "../../src/testing/fixtures/weight-files.ts";

export const namesPerPage = 1000;
const modified = new Date("2026-01-01");
const files = new Map<string, Uint8Array>([
  ["config.json", Buffer.from("{}")],
  ["model.safetensors", safetensors([100])],
]);

export async function startVersionBucket(count: number) {
  const versions = Array.from({ length: count }, (_, i) => `rl/v${i + 1}/`).sort();
  const known = new Set(versions);
  /** A round begins when the first page of the versions is requested. The last one is still running. */
  const rounds = [0];
  const list = (query: URLSearchParams): string => {
    const prefix = query.get("prefix") ?? "";
    const from = Number(query.get("continuation-token"));
    const limit = Number(query.get("max-keys") ?? namesPerPage);
    if (prefix === "rl/" && from === 0 && limit === namesPerPage) rounds.push(0);
    const directories = prefix === "rl/" ? versions : prefix === "" ? ["rl/"] : [];
    const hasMore = from + limit < directories.length;
    const fields = `<ETag>"1"</ETag><LastModified>${modified.toISOString()}</LastModified>`;
    return [
      `<ListBucketResult><IsTruncated>${hasMore}</IsTruncated>`,
      hasMore ? `<NextContinuationToken>${from + limit}</NextContinuationToken>` : "",
      ...Array.from(
        known.has(prefix) ? files : [],
        ([name, { length }]) => `<Contents><Key>${prefix}${name}</Key><Size>${length}</Size>${fields}</Contents>`,
      ),
      ...directories.slice(from, from + limit).map((key) => `<CommonPrefixes><Prefix>${key}</Prefix></CommonPrefixes>`),
      "</ListBucketResult>",
    ].join("");
  };
  const server = http.createServer(({ url = "", headers }, response) => {
    const { pathname, searchParams } = new URL(url, "http://bucket");
    const [, , model = "", version, name = ""] = pathname.split("/");
    const bytes = known.has(`${model}/${version}/`) ? files.get(name) : undefined;
    if (model === "") response.end(list(searchParams));
    else if (bytes === undefined) response.writeHead(404).end();
    else {
      const [first = 0, last = bytes.length - 1] = headers.range?.match(/\d+/g)?.map(Number) ?? [];
      response.writeHead(headers.range === undefined ? 200 : 206, {
        etag: '"1"',
        "last-modified": modified.toUTCString(),
        "content-length": last + 1 - first,
        ...(headers.range && { "content-range": `bytes ${first}-${last}/${bytes.length}` }),
      });
      response.end(bytes.subarray(first, last + 1));
    }
    rounds.push((rounds.pop() ?? 0) + 1);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return {
    endpoint: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    rounds: rounds as readonly number[],
    [Symbol.asyncDispose]: async () => server.close().closeAllConnections(),
  };
}
