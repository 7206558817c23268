/** Translates Azure error responses ("Common REST API error codes", "Blob Storage error codes" in its manual). */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { ObjectResponse } from "../object/requests.ts";
import { retryAfterMs } from "../requests/http-headers.ts";
import { storeIsFull } from "../staging.ts";

export type AzureFailure = {
  /** For example `BlobNotFound`; `""` if absent. */
  readonly code: string;
  readonly message: string;
};

/** Prefers the header, because HEAD responses have no body. */
export function azureFailure({ headers, body }: ObjectResponse): AzureFailure {
  const code = headers["x-ms-error-code"] ?? /<Code>([A-Za-z0-9]{1,100})<\/Code>/.exec(body)?.[1] ?? "";
  // The lines after the first hold only the request id and the time.
  return { code, message: /<Message>([^<\n]{1,300})/.exec(body)?.[1]?.trim() ?? "" };
}

export function azureError(answer: ObjectResponse, what: string, clock: Clock): HeadpondError {
  const { code, message } = azureFailure(answer);
  const { status, headers } = answer;
  const detail = `${code === "" ? "" : `${code} `}(${status})${message === "" ? "" : `: ${message}`}`;
  const make = (ours: HeadpondError["code"], text: string): HeadpondError =>
    new HeadpondError(ours, `${what}: ${text}`, { details: { azureCode: code } });
  const remedy = refusals[code];
  if (remedy !== undefined) return make("denied", `${remedy} (${detail})`);
  switch (code) {
    case "ContainerNotFound":
    case "ContainerBeingDeleted":
      return make("not-found", "the container does not exist: check its name and the account");
    case "BlobAlreadyExists":
      return make("already-exists", "already exists");
    case "BlobArchived":
    case "BlobBeingRehydrated":
      return make("denied", `the blob is archived: move it to another tier first (${detail})`);
    case "LeaseIdMissing":
    case "LeaseAlreadyPresent":
      return make("denied", `another client holds a lease on it: break it, or wait until it ends (${detail})`);
    case "DirectoryIsNotEmpty":
      return make("not-empty", "is not empty");
    case "SnapshotsPresent":
      return make("denied", `the blob has snapshots (${detail})`);
    case "InvalidBlobOrBlock":
      return make(
        "denied",
        `another program left blocks of an unfinished upload: remove the blob, or wait a week until Azure discards them (${detail})`,
      );
  }
  if (status === 429 || status === 503) {
    const pauseMs = retryAfterMs(headers, clock.wallMs());
    return new HeadpondError("overloaded", `${what}: the store asks for fewer requests ${detail}`, {
      ...(pauseMs === undefined ? {} : { details: { retryAfterMs: pauseMs } }),
    });
  }
  if (status === 507) return storeIsFull(what, detail);
  if (status === 404) return make("not-found", "does not exist");
  if (status === 412 || status === 304) return make("version-mismatch", "the content has changed");
  if (status === 416) return make("invalid", "the range is past the end of the blob");
  if (status === 401 || status === 403) return make("denied", `access denied ${detail}`);
  // A 409 is a conflict with a concurrent change of the blob, so a retry can succeed.
  const isTemporary = status >= 500 || status === 408 || status === 409;
  return new HeadpondError("under-store", `${what}: ${detail}`, {
    retryable: isTemporary,
    details: { azureCode: code },
  });
}

/** Azure's error code, if `azureError` made this error. */
export function azureCodeOf(error: unknown): unknown {
  return isHeadpondError(error) ? error.details?.["azureCode"] : undefined;
}

/** Explanations and remedies for authorization errors, by Azure error code. */
const refusals: Readonly<Record<string, string>> = {
  AuthenticationFailed:
    "the key or signature is not accepted: check accountName, accountKey, sasToken and this machine's clock",
  AuthorizationPermissionMismatch:
    "the identity lacks permission: give it the role Storage Blob Data Reader, to write Storage Blob Data Contributor",
  AuthorizationFailure:
    "the account denies access to this machine: check accountName, accountKey or sasToken, and the account's firewall",
  AuthorizationResourceTypeMismatch:
    "the signature is not for this kind of resource: make one for containers and objects",
  AuthorizationServiceMismatch: "the signature is not for blobs: make one for them",
  AuthorizationProtocolMismatch: "the signature is for https only",
  AuthorizationSourceIPMismatch: "the signature is not for this machine's address",
  KeyBasedAuthenticationNotPermitted:
    "the account does not allow shared key access: leave out accountKey, and give the machine an identity",
  NoAuthenticationInformation: "the container is not public: leave out anonymous",
  PublicAccessNotPermitted: "the account allows no public access: leave out anonymous",
  AccountIsDisabled: "the account is disabled",
  BlobImmutableDueToPolicy: "an immutability policy protects the blob",
  InvalidAuthenticationInfo: "the token is not accepted",
};
