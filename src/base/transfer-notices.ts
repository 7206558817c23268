/** Conditions that make a worker's transfers to other regions and sites slower or more costly, although they succeed. */

import { type Static, Type } from "./schema.ts";

/** One without a remedy is information, and not a warning. */
export type NoticeText = { readonly code: string; readonly message: string; readonly remedy?: string };

const missedDelta = (why: string) => ({
  code: "missed-delta",
  message: `sent compressed, and not as a delta, because ${why}`,
});

export const noticeTexts = {
  "no-bbr": {
    code: "no-bbr",
    message: "the kernel refuses BBR, so packet loss slows transfers to sites",
    remedy: "Load the module tcp_bbr, and add bbr to net.ipv4.tcp_allowed_congestion_control.",
  },
  "relay-failed": {
    code: "relay-failed",
    message: "read from home, because the relay has failed",
    remedy:
      "The worker's log has the error. Check the relay's address in `headpond sites` at home, its firewall and its budgets.",
  },
  "relay-left": {
    code: "relay-slow",
    message: "read from home, at home's price, because that is much faster than the relay",
    remedy:
      "Check the relay's uplink. To keep the site on its relay, set a hard budget for traffic from home's region.",
  },
  "relay-slow": {
    code: "relay-slow",
    message: "reads slowly from a relay",
    remedy:
      "Check the relay's uplink and this site's downlink, or choose another source with `headpond sites set --via` at home.",
  },
  "not-safetensors": missedDelta("only safetensors files have deltas"),
  "no-common-tensors": missedDelta("no tensor has the same name, type and shape in the base"),
  "base-not-free": {
    ...missedDelta("the sender's region does not cache the base, and reading it is not free"),
    remedy: "Keep the previous version cached in that region.",
  },
  "base-unreadable": {
    ...missedDelta("the base is gone from its store, or did not arrive in time"),
    remedy: "Keep the previous version in its store or cached until the next one has been rolled out.",
  },
} satisfies Record<string, NoticeText>;
export type NoticeReason = keyof typeof noticeTexts;

/** `reason` is a `NoticeReason`, or one of a newer release. `path` is the last file that it concerned. */
export const TransferNotices = Type.Array(
  Type.Object({
    reason: Type.String({ maxLength: 64 }),
    path: Type.Optional(Type.String()),
    detail: Type.Optional(Type.String({ maxLength: 512 })),
  }),
  { maxItems: 32 },
);
export type TransferNotices = Static<typeof TransferNotices>;
