/** Translates S3 errors, whether the SDK threw them or the HTTP client read them from a response body. */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import { isObjectRateLimit, objectRateLimitError } from "../google/limit.ts";
import { retryAfterMs } from "../requests/http-headers.ts";
import { storeIsFull } from "../staging.ts";

/** A failed request of either client. */
export type S3Failure = {
  /** For example `SlowDown`; `""` if there was no response or no code. */
  readonly code: string;
  /** 0 if there was no response. */
  readonly status: number;
  readonly message: string;
  readonly headers: Readonly<Record<string, string | undefined>>;
  /** The region named in the response body. */
  readonly region?: string | undefined;
};

export type S3Place = { readonly bucket: string; readonly endpoint: string; readonly region: string };

export function s3Error(failure: S3Failure, place: S3Place, key: string, clock: Clock, cause?: unknown): HeadpondError {
  const { code, status, message, headers } = failure;
  const what = `s3 bucket ${place.bucket}, key ${JSON.stringify(key)}`;
  const detail = `${code || "no answer"}${status === 0 ? "" : ` (${status})`}${message === "" ? "" : `: ${message.slice(0, 300)}`}`;
  const make = (ours: HeadpondError["code"], text: string, details?: HeadpondError["details"]): HeadpondError => {
    return new HeadpondError(ours, `${what}: ${text}`, { cause, details });
  };
  // The request was never sent (io/outbound/agents.ts).
  if (isHeadpondError(cause, "denied", "invalid")) return make(cause.code, cause.message);
  if (isHeadpondError(cause, "unavailable", "timeout")) return make("under-store", cause.message);
  if (isObjectRateLimit(message)) return objectRateLimitError(`${what}: ${detail}`, cause);
  switch (code) {
    case "SlowDown":
    case "SlowDownRead":
    case "SlowDownWrite":
    case "RequestLimitExceeded":
    case "ThrottlingException":
    case "TooManyRequests":
    case "ServiceUnavailable":
      return overloaded(what, detail, headers, clock, cause);
    case "NoSuchBucket":
      return make("not-found", `the bucket does not exist at ${place.endpoint}: check the name and the endpoint`, {
        problem: "no-bucket",
      });
    case "InvalidAccessKeyId":
    case "SignatureDoesNotMatch":
    case "XAdminUserNotFound":
    case "ExpiredToken":
    case "InvalidToken":
    case "TokenRefreshRequired":
    case "CredentialsProviderError":
      return make(
        "denied",
        `the credentials are not accepted (${detail}): check accessKeyId, secretAccessKey, sessionToken`,
      );
    case "RequestTimeTooSkewed":
      return make("denied", `the clock of this machine is wrong (${detail}): set it, e.g. with NTP`);
    case "PermanentRedirect":
    case "AuthorizationHeaderMalformed":
    case "IllegalLocationConstraintException":
      return make(
        "invalid",
        `the bucket is not in region ${place.region}${otherRegion(headers)} (${detail}): set option region`,
      );
    case "PathStyleRequestNotAllowed":
    case "PathStyleDomainForbidden":
    case "SecondLevelDomainForbidden":
      return make("invalid", `the store wants the bucket in the host name (${detail}): set option pathStyle=false`);
    case "ObjectParentIsFile":
      return make("not-a-directory", "a part of the key is an object, which this store does not allow");
    case "InvalidRange":
      return make("invalid", "the range is past the end of the object");
    case "InvalidObjectState":
      return make("denied", "the object is archived: restore it in the store first");
    case "KeyTooLongError":
      return make("invalid", "the key is too long for the store");
    case "QuotaExceeded":
    case "EntityTooLarge":
    case "XMinioAdminBucketQuotaExceeded":
      return storeIsFull(what, detail, cause);
    case "ConditionalRequestConflict":
    case "OperationAborted":
    case "RequestTimeout":
    case "InternalError":
    case "IncompleteBody":
      return make("under-store", detail);
    case "BadDigest":
      return make("under-store", `${detail}${checksumsHint(message)}`);
    case "InvalidPart":
      return new HeadpondError("under-store", `${what}: ${detail}`, {
        cause,
        retryable: false,
        details: { problem: "lost-upload" },
      });
    case "NoSuchUpload":
      return make("not-found", `the store has dropped the upload (${detail})`, { problem: "lost-upload" });
    case "NotImplemented":
      return make("unsupported", `the store does not implement this request (${detail})${checksumsHint(message)}`);
    default:
      return errorOfStatus(failure, what, detail, clock, cause);
  }
}

function errorOfStatus(failure: S3Failure, what: string, detail: string, clock: Clock, cause: unknown): HeadpondError {
  const { status, headers, message } = failure;
  const make = (ours: HeadpondError["code"], text: string): HeadpondError => {
    return new HeadpondError(ours, `${what}: ${text}`, { cause });
  };
  if (status === 0 || status === 500 || status === 502 || status === 504 || status === 408)
    return make("under-store", detail);
  if (status === 503 || status === 429) return overloaded(what, detail, headers, clock, cause);
  if (status === 501)
    return make("unsupported", `the store does not implement this request (${detail})${checksumsHint(message)}`);
  if (status === 507) return storeIsFull(what, detail, cause);
  if (status === 404) return make("not-found", "does not exist");
  if (status === 412) return make("version-mismatch", "the content has changed");
  if (status === 416) return make("invalid", "the range is past the end of the object");
  if (status === 401 || status === 403) {
    return make(
      "denied",
      `access denied (${detail}): check that the key may list, read and, unless mounted read-only, write. If the bucket requires encryption headers, set option serverSideEncryption or kmsKey`,
    );
  }
  // A 409 is a conflict with a concurrent write of the key, so a retry can succeed.
  const isTemporary = status >= 500 || status === 409;
  return new HeadpondError("under-store", `${what}: ${detail}${checksumsHint(message)}`, {
    cause,
    retryable: isTemporary,
  });
}

/**
 * Makes `AccessDenied` on a write retryable. MinIO also returns it, without writing anything, when the key's directory
 * is concurrently removed with its last object (`renameAll` in its cmd/os-reliable.go). The two cases look the same, so
 * a real permission error is reported only after the retries.
 */
export function errorOfWrite(error: HeadpondError, { code }: Pick<S3Failure, "code">): HeadpondError {
  return code === "AccessDenied"
    ? new HeadpondError("denied", error.message, { cause: error, retryable: true })
    : error;
}

/** Servers that predate the checksums of the 2024 SDKs reject their headers. */
function checksumsHint(message: string): string {
  return /x-amz-(checksum|sdk-checksum|content-sha256|trailer)/i.test(message) ? ": try option checksums=false" : "";
}

function overloaded(
  what: string,
  detail: string,
  headers: S3Failure["headers"],
  clock: Clock,
  cause: unknown,
): HeadpondError {
  const pauseMs = retryAfterMs(headers, clock.wallMs());
  return new HeadpondError("overloaded", `${what}: the store asks for fewer requests (${detail})`, {
    cause,
    ...(pauseMs === undefined ? {} : { details: { retryAfterMs: pauseMs } }),
  });
}

function otherRegion(headers: S3Failure["headers"]): string {
  const region = headers["x-amz-bucket-region"];
  return region === undefined ? "" : ` but in ${region}`;
}

export function failureOfSdk(error: unknown): S3Failure {
  const { name, message, code, Region, $metadata, $response } = error as {
    readonly name?: string;
    readonly message?: string;
    readonly code?: string;
    readonly Region?: string;
    readonly $metadata?: { readonly httpStatusCode?: number };
    readonly $response?: { readonly statusCode?: number; readonly headers?: Record<string, string> };
  };
  const status = $metadata?.httpStatusCode ?? $response?.statusCode ?? 0;
  // A HEAD response has no body, so the SDK derives a name from the status.
  const isNamed = name !== undefined && !/^(Error|Unknown|UnknownError|\d+)$/.test(name);
  return {
    code: status === 0 && code !== undefined ? code : isNamed ? name : "",
    status,
    message: name === message ? "" : (message ?? ""),
    headers: $response?.headers ?? {},
    region: Region,
  };
}

/** For a response received by the HTTP client. */
export function failureOfBody(status: number, headers: S3Failure["headers"], body: string): S3Failure {
  return {
    code: /<Code>([A-Za-z0-9.]{1,100})<\/Code>/.exec(body)?.[1] ?? "",
    status,
    message: /<Message>([^<]{1,300})<\/Message>/.exec(body)?.[1] ?? "",
    headers,
    region: /<Region>([a-z0-9-]{1,50})<\/Region>/.exec(body)?.[1],
  };
}
