/** Finds the incomplete copies of models that no job is loading. Tables call them PARTIAL; the API says FILLING. */

import { ignoring } from "../../base/errors.ts";
import type { ModelStatus } from "../../base/models/model-status.ts";
import { isWithin } from "../../base/path.ts";
import type { Context } from "../core/context.ts";

type Place = ModelStatus["places"][number];

/** Each job lists all its workers, so only the newest are read. The copies of an older one count as idle. */
const jobsCheckedMax = 100;

export class IdleCopies {
  readonly #idle = new Set<Place>();

  /** Call once for each cluster. */
  async check(context: Context, models: readonly ModelStatus[]): Promise<void> {
    const incomplete = models.filter(({ places }) => places.some(({ state }) => state === "FILLING"));
    if (context.output.json || incomplete.length === 0) return;
    const jobs = await context
      .client()
      .jobs({ limit: jobsCheckedMax, signal: context.signal })
      .catch(ignoring("denied"));
    if (jobs === undefined) return;
    const running = jobs.filter(({ state }) => state === "running");
    for (const { path, places } of incomplete) {
      const loads = running.filter((job) => isWithin(job.path, path) || isWithin(path, job.path));
      const loading = new Set(loads.flatMap(({ workers }) => workers.map(({ worker }) => worker)));
      for (const place of places) if (place.state === "FILLING" && !loading.has(place.worker)) this.#idle.add(place);
    }
  }

  stateOf(place: Place): Place["state"] | "PARTIAL" {
    return this.#idle.has(place) ? "PARTIAL" : place.state;
  }
}
