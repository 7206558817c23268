/** The URI and the options of `s3://` mounts. */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import { withAuthority } from "../../io/outbound/settings.ts";
import { underStoreMetrics } from "../metrics.ts";
import { type Environment, OptionReader, type OptionTable } from "../options.ts";
import { httpClient, requestGate, requestsMaxOf } from "../requests/connections.ts";
import { rereading } from "../rereading.ts";
import type { Opening, Scheme } from "../scheme.ts";
import {
  endpointOf,
  parseBucketUri,
  partSizeBytesDefault,
  requestOptions,
  requestTimeoutMsDefault,
} from "../scheme.ts";
import type { UnderStore } from "../under-store.ts";
import { partSizeBytesMax, partSizeBytesMin, type S3Credentials, type S3Settings, s3Uri } from "./settings.ts";

export const s3Options: OptionTable = {
  endpoint: "text",
  region: "text",
  accessKeyId: "text",
  secretAccessKey: "secret",
  sessionToken: "secret",
  anonymous: "boolean",
  pathStyle: "boolean",
  partSize: "size",
  checksums: "boolean",
  serverSideEncryption: "text",
  kmsKey: "text",
  ...requestOptions,
};

export const s3Scheme: Scheme = {
  options: s3Options,
  normalise: (uri) => s3Uri(parseS3Uri(uri)),
  open: openS3,
};

async function openS3(opening: Opening): Promise<UnderStore> {
  const { uri, options, environment, dependencies } = opening;
  const { clock, logger, guard, threads } = dependencies;
  // Loaded on demand, because importing the SDK takes 0.2 s.
  const { S3UnderStore } = await import("./s3.ts");
  const settings = await readS3Settings(uri, options, { environment, clock });
  const metrics = underStoreMetrics(dependencies.metrics);
  // Amazon throttles per bucket, and a bucket has the same name at all its endpoints.
  const gate = requestGate(opening, s3Uri(settings), `s3 ${settings.endpoint ?? ""} ${settings.bucket}`);
  const partSizeBytes = options.sizeBytes("partSize", partSizeBytesDefault, partSizeBytesMin, partSizeBytesMax);
  const http = httpClient(dependencies, settings.requestsMax, { outbound: settings.outbound });
  return new S3UnderStore({ settings, partSizeBytes, gate, http, guard, threads, clock, logger, metrics });
}

/** Reads settings from a bucket URI, `s3Options` and the standard AWS environment variables. */
export async function readS3Settings(
  uri: string,
  options: OptionReader,
  { environment, clock }: { readonly environment: Environment; readonly clock: Clock },
  requestTimeoutMs: number = requestTimeoutMsDefault,
): Promise<S3Settings> {
  const { bucket, prefix } = parseS3Uri(uri);
  const endpoint = endpointOf(
    options.text("endpoint") ?? environment["AWS_ENDPOINT_URL_S3"] ?? environment["AWS_ENDPOINT_URL"],
  );
  const readCredentials = async (): Promise<S3Credentials | undefined> => {
    const accessKeyId = (await options.secret("accessKeyId")) ?? environment["AWS_ACCESS_KEY_ID"];
    const secretAccessKey = (await options.secret("secretAccessKey")) ?? environment["AWS_SECRET_ACCESS_KEY"];
    const sessionToken = (await options.secret("sessionToken")) ?? environment["AWS_SESSION_TOKEN"];
    if ((accessKeyId === undefined) !== (secretAccessKey === undefined)) {
      throw new HeadpondError("invalid", "accessKeyId and secretAccessKey go together: give both, or neither");
    }
    if (accessKeyId === undefined || secretAccessKey === undefined) return undefined;
    return { accessKeyId, secretAccessKey, ...defined({ sessionToken }) };
  };
  const current = await rereading(clock, readCredentials);
  const first = await current();
  const region = options.text("region") ?? environment["AWS_REGION"] ?? environment["AWS_DEFAULT_REGION"];
  return {
    bucket,
    prefix,
    ...defined({ region, endpoint }),
    ...(options.text("pathStyle") === undefined ? {} : { pathStyle: options.boolean("pathStyle", true) }),
    ...(first === undefined ? {} : { credentials: async () => (await current()) ?? first }),
    anonymous: options.boolean("anonymous", false),
    checksums: options.boolean("checksums", true),
    requestTimeoutMs: options.durationMs("requestTimeout", requestTimeoutMs),
    encryptionHeaders: encryptionHeadersOf(options),
    requestsMax: requestsMaxOf(options),
    outbound: withAuthority(await options.outbound(), "AWS_CA_BUNDLE", environment["AWS_CA_BUNDLE"]),
  };
}

function encryptionHeadersOf(options: OptionReader): Record<string, string> {
  const key = options.text("kmsKey");
  const given = options.text("serverSideEncryption");
  if (key === undefined && given === undefined) return {};
  const allowed = ["aws:kms", "aws:kms:dsse", ...(key === undefined ? ["AES256"] : [])];
  const method = allowed.find((each) => each.toLowerCase() === (given ?? "aws:kms").toLowerCase());
  if (method === undefined) {
    const context = key === undefined ? "" : "with kmsKey, ";
    throw new HeadpondError(
      "invalid",
      `${context}option serverSideEncryption must be ${allowed.join(" or ")}, not ${JSON.stringify(given)}`,
    );
  }
  if (key !== undefined && !/^[!-~]+$/.test(key)) {
    throw new HeadpondError("invalid", "option kmsKey must be the id, alias or ARN of a KMS key");
  }
  return { "x-amz-server-side-encryption": method, ...defined({ "x-amz-server-side-encryption-aws-kms-key-id": key }) };
}

function parseS3Uri(uri: string): { readonly bucket: string; readonly prefix: string } {
  const parsed = parseBucketUri(uri, "s3", "options accessKeyId and secretAccessKey");
  // They need sessions for reads, and list their keys in no order.
  if (!/--xa?-s3$/.test(parsed.bucket)) return parsed;
  const remedy = "copy the models to a general purpose bucket";
  throw new HeadpondError("unsupported", `${parsed.bucket} is a directory bucket (S3 Express One Zone): ${remedy}`);
}
