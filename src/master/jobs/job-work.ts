/** Tells starts from prefetches, and gives a job its place in the order of `base/urgency.ts`. */

import { loadPriority, type Work } from "../../base/urgency.ts";
import type { JobSeed } from "../state/job-document.ts";

type Request = Pick<JobSeed, "to" | "priority" | "pin" | "wish" | "isStart" | "team" | "policyTeam">;

export const priorityDefault = 5;

/** Unless its request says, a load is a start if it names one worker, pins nothing, and has at least the default priority. */
export function isStart({ isStart: stated, to, priority, pin, wish }: Request): boolean {
  return stated ?? (/^worker=[^|]+$/.test(to) && priority >= priorityDefault && !pin && wish === undefined);
}

export function workOf(job: Request): Work {
  return { priority: loadPriority(job.priority, isStart(job)), team: job.team ?? job.policyTeam };
}
