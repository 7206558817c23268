/** A repository that stays leased for `--reload`. Each has a client of its own, so that its load can be cancelled alone. */

import { isHeadpondError } from "../../../base/errors.ts";
import { Context } from "../../core/context.ts";
import type { EngineModel, Start } from "../engine-models.ts";

export type HeldModel = {
  readonly model: EngineModel;
  /** Undefined for a repository that was copied. */
  readonly leaseKey: string | undefined;
  /** Loads and leases the version again if its lease has ended, e.g. while this machine was suspended. */
  restore(signal: AbortSignal): Promise<void>;
  /** Never rejects: an unreachable worker lets the lease expire. */
  release(): Promise<void>;
};

export type Provide = (start: Start) => Promise<EngineModel>;

const renewalTimeoutMs = 2000;
const releaseTimeoutMs = 10_000;

export async function holdModel(base: Start, provide: Provide, signal: AbortSignal): Promise<HeldModel> {
  const context = new Context(base.context.flags, signal);
  const start: Start = { ...base, context, startedMs: context.clock.monotonicMs(), leases: [] };
  const release = async (): Promise<void> => {
    const call = { timeoutMs: releaseTimeoutMs };
    await Promise.allSettled(start.leases.map(async (lease) => context.client().leases.release(lease, call)));
    await context.close().catch(() => {});
  };
  const model = await provide(start).catch(async (error: unknown) => {
    await release();
    throw error;
  });
  const [lease] = start.leases;
  const restore = async (restoring: AbortSignal): Promise<void> => {
    if (lease === undefined) return;
    const client = context.client();
    try {
      await client.leases.renew(lease, { signal: restoring, timeoutMs: renewalTimeoutMs });
    } catch (error) {
      // A worker that is down keeps its leases.
      if (!isHeadpondError(error, "not-found")) return;
      const { worker, holder, key } = lease;
      const terms = { worker, holder, key, selection: model.selection, signal: restoring };
      const { directory } = await client.acquireModel(`${model.name}@${model.commit}`, terms);
      held.model = { ...model, directory };
    }
  };
  const held = { model, leaseKey: lease?.key, restore, release };
  return held;
}
