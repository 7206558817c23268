/** The answer to "how soon, and at what cost, can this model be READY there?". */

import { Count, oneOf, PathSchema, PlaceSchema, type Static, Type, WorkerIdSchema } from "../schema.ts";
import { PlannedBase } from "./planned-base.ts";

const forecast = {
  /** Until READY. Absent if the model cannot be loaded there. */
  seconds: Type.Optional(Type.Number()),
  /** Egress charges. Absent if a link on the way has no known price. */
  dollars: Type.Optional(Type.Number()),
};
/** The part of `dollars` that compression and deltas are expected to save, if any. Last, because messages are positional. */
const saving = { savedDollars: Type.Optional(Type.Number()) };

/** One worker, if the model is loaded onto it alone. */
export const WorkerEstimate = Type.Object({
  worker: WorkerIdSchema,
  place: PlaceSchema,
  missingBytes: Count,
  /** The farthest source that it needs: none, its own zone or region, another one, or the under store. */
  source: oneOf("cached", "peers", "remote", "origin"),
  /** Where the limiting rate comes from: earlier loads, a setting or mount option, or the default of 10 Gbit/s. */
  basis: oneOf("measured", "configured", "assumed"),
  ...forecast,
  /** Why the model cannot be loaded there. */
  problem: Type.Optional(Type.String()),
  ...saving,
  /** It caches the model, but must verify it first. `seconds` is the time to read all of it. */
  verifying: Type.Optional(Type.Boolean()),
});
export type WorkerEstimate = Static<typeof WorkerEstimate>;

export const LoadEstimate = Type.Object({
  path: PathSchema,
  /** Size of one copy. */
  bytes: Count,
  /** Soonest first. */
  workers: Type.Array(WorkerEstimate),
  /** Each region, if the model is loaded onto all of its `workers` that can take it, and nowhere else. Soonest first. */
  regions: Type.Array(Type.Object({ region: Type.String(), workers: Count, ready: Count, ...forecast, ...saving })),
  /** If `replicas` was given: the workers where that many can be READY soonest. Fewer if no more can take the model. */
  replicas: Type.Optional(Type.Object({ wanted: Count, workers: Type.Array(WorkerIdSchema), ...forecast, ...saving })),
  base: Type.Optional(PlannedBase),
});
export type LoadEstimate = Static<typeof LoadEstimate>;
