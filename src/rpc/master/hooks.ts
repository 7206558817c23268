/** Methods for incoming and outgoing webhooks. */

import { Type } from "../../base/schema.ts";
import { HookName, HookStatus, HookTest, NewHook, RefreshTarget, refreshTargetsMax } from "../hook-schemas.ts";
import { notOverHttp, unary } from "../method.ts";
import { Empty, mutation } from "./fields.ts";

export const hookMethods = {
  hooks: unary("Incoming and outgoing webhooks.", Empty, Type.Object({ hooks: Type.Array(HookStatus) })),
  /** Creates a webhook, or removes it if `hook` is absent. */
  setHook: unary(
    "Creates or removes a webhook.",
    Type.Object({ name: HookName, hook: Type.Optional(NewHook), ...mutation }),
    Empty,
  ),
  testHook: unary(
    "Sends a test message, or rescans the under stores of an incoming webhook.",
    Type.Object({ name: HookName }),
    HookTest,
  ),
  /** Sent by a master that was notified of under store changes. Replies when the rescan is done. */
  lookAtStores: unary(
    notOverHttp,
    Type.Object({ hook: HookName, looks: Type.Array(RefreshTarget, { maxItems: refreshTargetsMax }) }),
    Empty,
  ),
};
