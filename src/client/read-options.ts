/** Consistency and routing options of metadata reads. */

import type { ReadFrom } from "../base/masters.ts";
import type { Consistency, ReadInfo } from "../rpc/master/fields.ts";
import type { CallOptions } from "./master-calls.ts";

/** Options of every namespace read. */
export type ReadOptions = CallOptions & {
  /**
   * - `linearizable` (default): sees every change acknowledged before the call.
   * - `stale`: sees a state that is at most `maxStaleMs` old.
   * - `local`: sees the responding master's state, however old.
   */
  readonly consistency?: Consistency;
  /** Maximum age of a `stale` read, in milliseconds. Default 1,000. */
  readonly maxStaleMs?: number;
  /**
   * The master that serves the read: `leader` (default), `any`, or a master id. With `any`, requests that need the
   * leader still go to it.
   */
  readonly from?: ReadFrom;
  /** Called with the age of the state that served a `stale` or `local` read. */
  readonly onReadInfo?: (info: ReadInfo) => void;
};

/** Returns the consistency fields of a request. */
export function readFields({ consistency, maxStaleMs }: ReadOptions): {
  consistency?: Consistency;
  maxStaleMs?: number;
} {
  if (consistency === undefined && maxStaleMs === undefined) return {};
  return {
    ...(consistency === undefined ? {} : { consistency }),
    ...(maxStaleMs === undefined ? {} : { maxStaleMs }),
  };
}

/** Passes the reply's staleness information to `onReadInfo`, and returns the reply. */
export function reportReadInfo<Reply extends { readonly read?: ReadInfo }>(reply: Reply, options: ReadOptions): Reply {
  if (reply.read !== undefined) options.onReadInfo?.(reply.read);
  return reply;
}
