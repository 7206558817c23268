/** Lets a release's controller note the progress of a Deployment that has been restarted, and runs two models. */

import type { V1Pod } from "@kubernetes/client-node";
import type { WorkloadProgress } from "../../base/models/workload-record.ts";
import type { Path } from "../../base/path.ts";
import type { ownerOf } from "../../kubernetes/following/objects.ts";
import type { observeWorkload } from "../../kubernetes/following/progress.ts";
import { crashLoop, type Manifest, podOf, workloadOf } from "../kubernetes/workload-objects.ts";
import type { ReleaseProgram } from "./release-program.ts";
import type { RecordedWorkload } from "./report.ts";

export type Controller = { readonly ownerOf: typeof ownerOf; readonly observeWorkload: typeof observeWorkload };

export const laterMs = 200_000;
const firstMs = 100_000;
const commit = "2";
const names = ["acme/chat@prod", "acme/draft@prod"];
const volumes = Object.fromEntries(names.map((model, i) => [`m${i}`, { model, commit, commitOf: model }]));
const aliasOf = (name: string): Path => `/models/${name}` as Path;
/** Its deadline is running. */
const pod: V1Pod = podOf("chat-a", volumes, 0, crashLoop);

export async function recordWorkload(program: ReleaseProgram): Promise<RecordedWorkload> {
  const manifest = workloadOf("Deployment", volumes);
  const annotations = { "kubectl.kubernetes.io/restartedAt": "2027-01-01T00:00:00Z" };
  Object.assign(manifest.spec?.template ?? {}, { metadata: { annotations } });
  if (!program.release.isAtLeast("0.11.0")) return annotate(program, manifest);
  const controller = {
    ...(await program.import<Pick<Controller, "ownerOf">>("src/kubernetes/following/objects.ts")),
    ...(await program.import<Pick<Controller, "observeWorkload">>("src/kubernetes/following/progress.ts")),
  };
  const progress = observe(controller, manifest, [], firstMs);
  return { manifest, progress, later: observe(controller, manifest, progress, laterMs) };
}

/** One pass of a controller. Returns what it would journal. */
export function observe(controller: Controller, manifest: Manifest, before: WorkloadProgress[], nowMs: number) {
  const workload = { name: "Deployment/team/chat", owner: controller.ownerOf(manifest, manifest), leaving: [] };
  const pods = [{ pod, commit, group: "a" }];
  const followed = names.map((name) => ({ alias: aliasOf(name), commit, replicas: 1, pods, leaving: [] }));
  return controller.observeWorkload({ workload, waiting: new Map(), nowMs }, followed, before).progress;
}

async function annotate(program: ReleaseProgram, first: Manifest): Promise<RecordedWorkload> {
  const { judgeWorkload, progressAnnotation } = await program.import<{
    judgeWorkload: (facts: object, followed: readonly object[]) => { progress: string };
    progressAnnotation: string;
  }>("src/kubernetes/controller/workload-progress.ts");
  const followed = names.map((name) => ({ alias: aliasOf(name), names: [name], commit }));
  const judge = (workload: Manifest, nowMs: number): string =>
    judgeWorkload({ workload, pods: [pod], waiting: new Map(), nowMs }, followed).progress;
  const annotations = { [progressAnnotation]: judge(first, firstMs) };
  const manifest = { ...first, metadata: { ...first.metadata, annotations } };
  const byAlias = JSON.parse(judge(manifest, laterMs)) as Record<string, WorkloadProgress>;
  return { manifest, later: Object.entries(byAlias).map(([alias, each]) => ({ ...each, alias: alias as Path })) };
}
