/** The answers of Azure Blob Storage in our words: "Common REST API error codes" and "Blob Storage error codes" in its documentation. */

import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { ObjectAnswer } from "../object/requests.ts";
import { retryAfterMs } from "../requests/http-headers.ts";

export type AzureFailure = {
  /** E.g. `BlobNotFound`; `""`: none was given. */
  readonly code: string;
  readonly message: string;
};

/** Answers to HEAD have no body; the header is in all. */
export function azureFailure({ headers, body }: ObjectAnswer): AzureFailure {
  const code = headers["x-ms-error-code"] ?? /<Code>([A-Za-z0-9]{1,100})<\/Code>/.exec(body)?.[1] ?? "";
  // Behind the first line are the request's number and the time.
  return { code, message: /<Message>([^<\n]{1,300})/.exec(body)?.[1]?.trim() ?? "" };
}

export function azureError(answer: ObjectAnswer, what: string, clock: Clock): HeadpondError {
  const { code, message } = azureFailure(answer);
  const { status, headers } = answer;
  const said = `${code === "" ? "" : `${code} `}(${status})${message === "" ? "" : `: ${message}`}`;
  const make = (ours: HeadpondError["code"], text: string): HeadpondError =>
    new HeadpondError(ours, `${what}: ${text}`, { details: { azureCode: code } });
  const cure = refusals[code];
  if (cure !== undefined) return make("denied", `${cure} (${said})`);
  switch (code) {
    case "ContainerNotFound":
    case "ContainerBeingDeleted":
      return make("not-found", "the container does not exist: check its name and the account");
    case "BlobAlreadyExists":
      return make("already-exists", "already exists");
    case "BlobArchived":
    case "BlobBeingRehydrated":
      return make("denied", `the blob is archived: move it to another tier first (${said})`);
    case "LeaseIdMissing":
    case "LeaseAlreadyPresent":
      return make("denied", `somebody holds a lease on it: break it, or wait until it ends (${said})`);
    case "DirectoryIsNotEmpty":
      return make("not-empty", "is not empty");
  }
  if (status === 429 || status === 503) {
    const pauseMs = retryAfterMs(headers, clock.wallMs());
    return new HeadpondError("overloaded", `${what}: the store asks for fewer requests ${said}`, {
      ...(pauseMs === undefined ? {} : { details: { retryAfterMs: pauseMs } }),
    });
  }
  if (status === 404) return make("not-found", "does not exist");
  if (status === 412 || status === 304) return make("version-mismatch", "the content is another one by now");
  if (status === 416) return make("invalid", "the range lies behind the end of the blob");
  if (status === 401 || status === 403) return make("denied", `access denied ${said}`);
  // A conflict is with another change of the same blob, which ends.
  const isTemporary = status >= 500 || status === 408 || status === 409;
  return new HeadpondError("under-store", `${what}: ${said}`, { retryable: isTemporary, details: { azureCode: code } });
}

/** Why somebody is not let in, and what helps. */
const refusals: Readonly<Record<string, string>> = {
  AuthenticationFailed:
    "the key or signature is not accepted: check accountName, accountKey, sasToken and this machine's clock",
  AuthorizationPermissionMismatch:
    "the identity has no right to do this: give it the role Storage Blob Data Reader, to write Storage Blob Data Contributor",
  AuthorizationFailure:
    "the account does not let this machine in: check accountName, accountKey or sasToken, and the account's firewall",
  AuthorizationResourceTypeMismatch:
    "the signature is not for this kind of resource: make one for containers and objects",
  AuthorizationServiceMismatch: "the signature is not for blobs: make one for them",
  AuthorizationProtocolMismatch: "the signature is for https only",
  AuthorizationSourceIPMismatch: "the signature is not for this machine's address",
  KeyBasedAuthenticationNotPermitted:
    "the account takes no keys: leave out accountKey, and give the machine an identity",
  NoAuthenticationInformation: "the container is not public: leave out anonymous",
  PublicAccessNotPermitted: "the account allows no public access: leave out anonymous",
  AccountIsDisabled: "the account is disabled",
  BlobImmutableDueToPolicy: "a policy of the container keeps the blob as it is",
  InvalidAuthenticationInfo: "the token is not accepted",
};
