/**
 * Access keys of the S3 gateway, with their secrets and permissions. They come from the masters if access control is
 * on, and from the configuration otherwise.
 */

import { isHeadpondError } from "../../../base/errors.ts";
import { LocalRule } from "../../../io/local-rule.ts";
import type { GatewayCaller, GatewayCallers } from "../../gateway-callers.ts";

export type S3Caller = {
  /** For logs and messages; never a secret. */
  readonly name: string;
  readonly mayWrite: boolean;
  /** The caller's path permissions. Absent if access control is off. */
  readonly identity?: GatewayCaller;
  /** Set if the caller has proved nothing, and access control is off. */
  readonly rule?: LocalRule;
};

export type S3Key = { readonly secretAccessKey: string; readonly caller: S3Caller };

type Found<T> = T | undefined | Promise<T | undefined>;

export interface S3Keys {
  /** Returns undefined for an unknown key. */
  find(accessKeyId: string): Found<S3Key>;
  /** Returns the caller of unsigned requests, or undefined if they are not allowed. */
  anonymous(): Found<S3Caller>;
}

export type S3AnonymousAccess = "none" | "read" | "write";

/** The key for clients that insist on having one. The manual prints it, so it proves nothing. */
export const wellKnownS3Keys = { headpond: "headpond" };

/** A fixed set of keys. `secrets` maps access key ids to secrets. */
export function fixedS3Keys(
  secrets: Readonly<Record<string, string>>,
  anonymous: S3AnonymousAccess = "none",
  rule = new LocalRule(),
): S3Keys {
  const keys = new Map<string, S3Key>();
  for (const [id, secretAccessKey] of Object.entries(secrets)) {
    const isSecret = secretAccessKey !== wellKnownS3Keys.headpond;
    keys.set(id, { secretAccessKey, caller: { name: id, mayWrite: true, ...(isSecret ? {} : { rule }) } });
  }
  const unsigned = anonymous === "none" ? undefined : { name: "anonymous", mayWrite: anonymous === "write", rule };
  return { find: (accessKeyId) => keys.get(accessKeyId), anonymous: () => unsigned };
}

/** The cluster's keys. `fixed` applies while access control is off. */
export function clusterS3Keys(callers: GatewayCallers, fixed: S3Keys): S3Keys {
  return {
    find: (accessKeyId) => {
      const keyOf = (identity: GatewayCaller): Found<S3Key> => {
        if (!identity.isLimited) return fixed.find(accessKeyId);
        const { secretAccessKey, name } = identity;
        return secretAccessKey === undefined
          ? undefined
          : { secretAccessKey, caller: { name, mayWrite: true, identity } };
      };
      const found = callers.find({ accessKeyId });
      if (!(found instanceof Promise)) return keyOf(found);
      return found.then(keyOf, (error: unknown) => {
        if (isHeadpondError(error, "unauthenticated")) return undefined;
        throw error;
      });
    },
    anonymous: () => {
      const callerOf = (identity: GatewayCaller): Found<S3Caller> =>
        identity.isLimited ? { name: identity.name, mayWrite: true, identity } : fixed.anonymous();
      const found = callers.find({});
      return found instanceof Promise ? found.then(callerOf) : callerOf(found);
    },
  };
}
