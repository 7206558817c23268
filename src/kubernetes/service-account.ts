/** The identity of a pod's service account, as grants name it. */

import type { Caller } from "../base/auth/access.ts";

export function serviceAccountCaller(namespace: string, account: string | undefined): Caller {
  return {
    name: `pod:system:serviceaccount:${namespace}:${account || "default"}`,
    groups: ["pod:system:serviceaccounts", `pod:system:serviceaccounts:${namespace}`],
    isPart: false,
  };
}
