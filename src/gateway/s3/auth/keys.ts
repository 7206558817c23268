/**
 * Access keys of the S3 gateway, with their secrets and permissions. They come from the masters if access control is
 * on, and from the configuration otherwise.
 */

import { isHeadpondError } from "../../../base/errors.ts";
import type { GatewayCaller, GatewayCallers } from "../../gateway-callers.ts";

export type S3Caller = {
  /** For logs and messages; never a secret. */
  readonly name: string;
  readonly mayWrite: boolean;
  /** The caller's path permissions. Absent if access control is off. */
  readonly identity?: GatewayCaller;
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

/** A fixed set of keys. `secrets` maps access key ids to secrets. */
export function fixedS3Keys(secrets: Readonly<Record<string, string>>, anonymous: S3AnonymousAccess = "none"): S3Keys {
  const keys = new Map<string, S3Key>();
  for (const [id, secretAccessKey] of Object.entries(secrets)) {
    keys.set(id, { secretAccessKey, caller: { name: id, mayWrite: true } });
  }
  const unsigned = anonymous === "none" ? undefined : { name: "anonymous", mayWrite: anonymous === "write" };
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
