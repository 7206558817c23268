/** The names and listings of the benchmarks' read-only S3 servers. */

export const modified = new Date(1_700_000_000_000);

type ListedObject = { readonly key: string; readonly sizeBytes: number; readonly etag: string };

export function shardNamesOf(count: number): string[] {
  const padded = (number: number): string => String(number).padStart(5, "0");
  return Array.from({ length: count }, (_, i) => `model-${padded(i + 1)}-of-${padded(count)}.safetensors`);
}

/** The body of a ListObjectsV2 response, in one page. */
export function bucketListing(objects: readonly ListedObject[], query: URLSearchParams): string {
  const prefix = query.get("prefix") ?? "";
  const entries = new Set<string>();
  for (const { key, sizeBytes, etag } of objects) {
    if (!key.startsWith(prefix)) continue;
    const folder = query.get("delimiter") === "/" ? key.slice(0, key.indexOf("/", prefix.length) + 1) : "";
    const facts = `<Size>${sizeBytes}</Size><ETag>${etag}</ETag><LastModified>${modified.toISOString()}</LastModified>`;
    if (folder === "") entries.add(`<Contents><Key>${key}</Key>${facts}</Contents>`);
    else entries.add(`<CommonPrefixes><Prefix>${folder}</Prefix></CommonPrefixes>`);
  }
  return `<ListBucketResult><IsTruncated>false</IsTruncated>${[...entries].join("")}</ListBucketResult>`;
}
