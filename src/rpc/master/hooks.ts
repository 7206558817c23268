/** Methods for incoming and outgoing webhooks. */

import { Type } from "../../base/schema.ts";
import { HookName, HookStatus, HookTest, NewHook, RefreshTarget, refreshTargetsMax } from "../hook-schemas.ts";
import { unary } from "../method.ts";
import { Empty, mutation } from "./fields.ts";

export const hookMethods = {
  hooks: unary("hooks", Empty, Type.Object({ hooks: Type.Array(HookStatus) })),
  /** Creates a webhook, or removes it if `hook` is absent. */
  setHook: unary("setHook", Type.Object({ name: HookName, hook: Type.Optional(NewHook), ...mutation }), Empty),
  /** Sends a test message (outgoing webhook) or rescans the webhook's under stores (incoming webhook). */
  testHook: unary("testHook", Type.Object({ name: HookName }), HookTest),
  /** Sent by a master that was notified of under store changes. Replies when the rescan is done. */
  lookAtStores: unary(
    "lookAtStores",
    Type.Object({ hook: HookName, looks: Type.Array(RefreshTarget, { maxItems: refreshTargetsMax }) }),
    Empty,
  ),
};
