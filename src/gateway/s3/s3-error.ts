/**
 * S3 error codes. Clients act on the code, or on the status if there is no body. The codes come from the S3 API
 * reference ("Error responses"), and the retry behaviour from botocore and the CRT.
 */

import { type ErrorCode, type HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { HttpHeaders } from "../../io/http/response.ts";

const statuses = {
  AccessDenied: 403,
  AccessForbidden: 403,
  AuthorizationHeaderMalformed: 400,
  AuthorizationQueryParametersError: 400,
  BadDigest: 400,
  BadRequest: 400,
  BucketAlreadyOwnedByYou: 409,
  BucketNotEmpty: 409,
  ConditionalRequestConflict: 409,
  EntityTooLarge: 400,
  IncompleteBody: 400,
  InsufficientCapacity: 507,
  InternalError: 500,
  InvalidAccessKeyId: 403,
  InvalidArgument: 400,
  InvalidBucketName: 400,
  InvalidDigest: 400,
  InvalidPart: 400,
  InvalidPartNumber: 416,
  InvalidPartOrder: 400,
  InvalidRange: 416,
  InvalidRequest: 400,
  InvalidTag: 400,
  InvalidURI: 400,
  KeyTooLongError: 400,
  MalformedXML: 400,
  MetadataTooLarge: 400,
  MethodNotAllowed: 405,
  NoSuchBucket: 404,
  NoSuchBucketPolicy: 404,
  NoSuchCORSConfiguration: 404,
  NoSuchKey: 404,
  NoSuchLifecycleConfiguration: 404,
  NoSuchTagSet: 404,
  NoSuchUpload: 404,
  NoSuchVersion: 404,
  NoSuchWebsiteConfiguration: 404,
  NotImplemented: 501,
  ObjectLockConfigurationNotFoundError: 404,
  PreconditionFailed: 412,
  RequestTimeTooSkewed: 403,
  RequestTimeout: 400,
  ServerSideEncryptionConfigurationNotFoundError: 404,
  ServiceUnavailable: 503,
  SignatureDoesNotMatch: 403,
  SlowDown: 503,
  XAmzContentSHA256Mismatch: 400,
} as const;

export type S3Code = keyof typeof statuses;

export type S3ErrorOptions = {
  readonly headers?: HttpHeaders;
  /** Additional elements of the error document. */
  readonly details?: Readonly<Record<string, string>>;
  readonly cause?: unknown;
};

export class S3Error extends Error {
  override readonly name = "S3Error";
  readonly code: S3Code;
  readonly status: number;
  readonly headers: HttpHeaders;
  readonly details: Readonly<Record<string, string>>;

  constructor(code: S3Code, message: string, options: S3ErrorOptions = {}) {
    super(message, { cause: options.cause });
    this.code = code;
    this.status = statuses[code];
    this.headers = options.headers ?? {};
    this.details = options.details ?? {};
  }
}

const translations: Readonly<Record<ErrorCode, S3Code>> = {
  "not-found": "NoSuchKey",
  "already-exists": "PreconditionFailed",
  "not-empty": "BucketNotEmpty",
  "not-a-directory": "NoSuchKey",
  "is-a-directory": "NoSuchKey",
  "version-mismatch": "PreconditionFailed",
  invalid: "InvalidArgument",
  "no-mount": "AccessDenied",
  "read-only": "AccessDenied",
  denied: "AccessDenied",
  unauthenticated: "AccessDenied",
  "not-leader": "ServiceUnavailable",
  unavailable: "ServiceUnavailable",
  overloaded: "SlowDown",
  "no-space": "InsufficientCapacity",
  corrupt: "InternalError",
  // Clients retry 500, 502, 503 and 504 alike, but not all know an error code for 502 and 504.
  "under-store": "ServiceUnavailable",
  timeout: "ServiceUnavailable",
  cancelled: "RequestTimeout",
  "unknown-outcome": "InternalError",
  compacted: "ServiceUnavailable",
  unsupported: "NotImplemented",
  internal: "InternalError",
};

export function noSuchKey(key: string): S3Error {
  return new S3Error("NoSuchKey", "The specified key does not exist.", { details: { Key: key } });
}

export function noSuchBucket(bucket: string): S3Error {
  return new S3Error("NoSuchBucket", "The specified bucket does not exist.", { details: { BucketName: bucket } });
}

/** Converts any thrown value to an S3 error. */
export function toS3Error(thrown: unknown): S3Error {
  if (thrown instanceof S3Error) return thrown;
  const error: HeadpondError = toHeadpondError(thrown);
  const retryAfterMs = error.details?.["retryAfterMs"];
  const headers: HttpHeaders =
    typeof retryAfterMs === "number" ? { "retry-after": Math.max(1, Math.ceil(retryAfterMs / 1000)) } : {};
  return new S3Error(translations[error.code], error.message, { headers, cause: thrown });
}
