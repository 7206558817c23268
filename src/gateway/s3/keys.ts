/**
 * Who may use the S3 gateway: access keys with their secrets, and what each may do. The one place that knows them. Where access is on, the masters know the keys
 * and what their callers may; else the configuration does.
 */

import { isHeadpondError } from "../../base/errors.ts";
import type { GatewayCaller, GatewayCallers } from "../gateway-callers.ts";

export type S3Caller = {
  /** For logs and messages; never a secret. */
  readonly name: string;
  readonly mayWrite: boolean;
  /** His rights on paths. Absent: access is off, and he has all. */
  readonly door?: GatewayCaller;
};

export type S3Key = { readonly secretAccessKey: string; readonly caller: S3Caller };

type Found<T> = T | undefined | Promise<T | undefined>;

export interface S3Keys {
  /** Undefined: there is no such key. */
  find(accessKeyId: string): Found<S3Key>;
  /** Who asks without a signature; undefined: nobody may. */
  anonymous(): Found<S3Caller>;
}

export type S3AnonymousAccess = "none" | "read" | "write";

/** Keys that do not change as long as the process runs, by their ids. */
export function fixedS3Keys(secrets: Readonly<Record<string, string>>, anonymous: S3AnonymousAccess = "none"): S3Keys {
  const keys = new Map<string, S3Key>();
  for (const [id, secretAccessKey] of Object.entries(secrets)) {
    keys.set(id, { secretAccessKey, caller: { name: id, mayWrite: true } });
  }
  const nobody = anonymous === "none" ? undefined : { name: "anonymous", mayWrite: anonymous === "write" };
  return { find: (accessKeyId) => keys.get(accessKeyId), anonymous: () => nobody };
}

/** The cluster's keys; `fixed` count as long as access is off. */
export function clusterS3Keys(callers: GatewayCallers, fixed: S3Keys): S3Keys {
  return {
    find: (accessKeyId) => {
      const keyOf = (door: GatewayCaller): Found<S3Key> => {
        if (!door.isLimited) return fixed.find(accessKeyId);
        const { secretAccessKey, name } = door;
        return secretAccessKey === undefined ? undefined : { secretAccessKey, caller: { name, mayWrite: true, door } };
      };
      const found = callers.find({ accessKeyId });
      if (!(found instanceof Promise)) return keyOf(found);
      return found.then(keyOf, (error: unknown) => {
        if (isHeadpondError(error, "unauthenticated")) return undefined;
        throw error;
      });
    },
    anonymous: () => {
      const callerOf = (door: GatewayCaller): Found<S3Caller> =>
        door.isLimited ? { name: door.name, mayWrite: true, door } : fixed.anonymous();
      const found = callers.find({});
      return found instanceof Promise ? found.then(callerOf) : callerOf(found);
    },
  };
}
