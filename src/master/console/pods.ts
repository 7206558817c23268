/** The pods that wait for a model volume, and those that have one. */

import {
  describeHidden,
  describePod,
  isBlocked,
  type KubernetesStatus,
  type PendingPod,
  podHolderPrefix,
  podLimits,
} from "../../base/status/pods.ts";
import { formatBytes, formatCount } from "../../base/units.ts";
import { podWaitChart } from "./chart.ts";
import {
  ago,
  badge,
  card,
  filterForm,
  link,
  modelLink,
  paged,
  quiet,
  sentence,
  table,
  withCode,
} from "./components.ts";
import { type Content, html } from "./html.ts";
import { filterOf } from "./names.ts";
import { type View, type Visit } from "./view.ts";

const pendingShownMax = 100;

export const pods: View = async (visit) => {
  const { api, context } = visit;
  const { term, matches } = await filterOf(visit);
  const [status, { leases }, { samples }] = await Promise.all([
    api.kubernetesStatus({}, context),
    api.leases({}, context),
    api.activity({}, context),
  ]);
  const pending = status.pods.filter(({ pod, node, model }) => matches(pod, node, model));
  const volumes = leases.filter(
    ({ holder, worker, path }) => holder.startsWith(podHolderPrefix) && matches(holder, worker, path),
  );
  const { rows, pager } = paged(visit, volumes);
  const columns = [
    { title: "Pod", cell: ({ holder }: (typeof rows)[number]) => holder.slice(podHolderPrefix.length) },
    { title: "Worker", cell: ({ worker }: (typeof rows)[number]) => link("worker", { id: worker }, worker) },
    { title: "Model", cell: ({ path }: (typeof rows)[number]) => modelLink(path) },
    { title: "Size", isNumber: true, cell: ({ bytes }: (typeof rows)[number]) => formatBytes(bytes) },
    { title: "Mounted", cell: ({ createdMs }: (typeof rows)[number]) => ago(visit, createdMs) },
  ];
  return {
    title: "Pods",
    section: "pods",
    subtitle: "Kubernetes pods with model volumes.",
    body: [
      card(
        `${formatCount(pending.length, "pod")} waiting`,
        pendingTable(visit, pending, whyNone(status, term)),
        filterForm(visit, "Filter by pod, node or model"),
      ),
      card("Pod wait time", podWaitChart(samples, visit.nowMs)),
      card(formatCount(volumes.length, "volume"), [table("Volumes", rows, columns, "No pod has a volume."), pager]),
    ],
  };
};

function whyNone({ hasReported, silentMs, hiddenBlockedCount = 0 }: KubernetesStatus, term: string): string {
  if (!hasReported) return "No controller has reported pods.";
  if (silentMs >= podLimits.silentMs) return "The controller has stopped reporting, so waiting pods are unknown.";
  if (hiddenBlockedCount > 0) return `${describeHidden(hiddenBlockedCount)}.`;
  return term === "" ? "No pod is waiting." : "No waiting pod matches.";
}

export function pendingTable(visit: Visit, pending: readonly PendingPod[], none: Content = ""): Content {
  const reason = (pod: PendingPod): Content => {
    const lines = [pod.detail && sentence(pod.detail), describePod(pod).remedy];
    return [
      badge(pod.cause, isBlocked(pod) ? "bad" : "busy"),
      lines.map((line) => line && html`<p>${quiet(withCode(line))}</p>`),
    ];
  };
  return table(
    "Waiting pods",
    pending.slice(0, pendingShownMax),
    [
      { title: "Pod", cell: ({ pod }) => pod },
      { title: "Node", cell: ({ node }) => node },
      { title: "Model", cell: ({ model }) => model },
      { title: "Cause", cell: reason },
      { title: "Since", cell: ({ sinceMs }) => ago(visit, sinceMs) },
    ],
    none,
  );
}
