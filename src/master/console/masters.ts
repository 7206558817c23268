/** The masters: roles, lag, and whether one may be restarted. */

import type { ClusterStatus, MasterStatus } from "../../base/cluster.ts";
import { describeFeatureLevel } from "../../base/feature-level-status.ts";
import { checkStates } from "../../base/status/checks.ts";
import { formatBytes } from "../../base/units.ts";
import { actionLink, ago, badge, card, facts, prose, quiet, table, tiles } from "./components.ts";
import { type Content, html } from "./html.ts";
import { optional, type View } from "./view.ts";

export const masters: View = async (visit) => {
  const { api, context, cluster, self, may } = visit;
  const server = await optional(() => api.serverInfo({}, context));
  const leader = cluster.masters.find(({ role, reachable }) => role === "leader" && reachable !== false);
  const states = checkStates(cluster);
  const spare = spareCount(cluster);
  const nameOf = ({ id, http }: MasterStatus): Content =>
    id === self ? [id, quiet(" (this one)")] : http === undefined ? id : html`<a href="//${http}/masters">${id}</a>`;
  const handOver = ({ id, role, voter, reachable }: MasterStatus): Content =>
    may("admin", "/") &&
    role !== "leader" &&
    voter &&
    reachable !== false &&
    actionLink("transfer", { id }, "Make leader", `Make leader: ${id}`);
  return {
    title: "Masters",
    section: "masters",
    body: [
      tiles(
        ["Leader", leader?.id ?? "None", `term ${cluster.term}`],
        ["More may fail", spare, spare > 0 ? "a restart is safe" : "a restart pauses changes"],
        [
          "States",
          states.state === "ok" ? "Consistent" : "Different",
          states.state === "ok" ? "where the same entries are applied" : states.message,
        ],
        [
          "Namespace",
          cluster.files.toLocaleString("en"),
          `files in ${cluster.directories.toLocaleString("en")} directories`,
        ],
      ),
      card(
        "Members",
        table(
          "Masters",
          cluster.masters,
          [
            { title: "Master", cell: nameOf },
            {
              title: "Role",
              cell: (master) => [
                roleOf(master),
                [master.notReady ?? [], master.problems ?? []].flat().map((text) => quiet([" ", prose(text)])),
              ],
            },
            { title: "Address", cell: ({ address }) => html`<code>${address}</code>` },
            { title: "Release", cell: ({ version }) => version },
            { title: "Applied", cell: ({ appliedIndex }) => appliedIndex.toLocaleString("en"), isNumber: true },
            { title: "Behind", cell: ({ lagEntries }) => lagEntries.toLocaleString("en"), isNumber: true },
            { title: "Actions", cell: handOver, isNumber: true },
          ],
          "",
        ),
      ),
      card(
        "Details",
        facts(
          ["Journal", cluster.journal],
          ["Feature level", describeFeatureLevel(cluster)],
          ["Cluster id", html`<code>${cluster.clusterId}</code>`],
          [`${self} started`, server && ago(visit, server.startedMs)],
          [
            "Last backup",
            server &&
              (server.lastBackupMs === undefined
                ? `none from ${self} since it started`
                : ago(visit, server.lastBackupMs)),
          ],
          ["Journal space", server && `${formatBytes(server.freeBytes)} free on ${self}`],
        ),
      ),
    ],
  };
};

/** A shared journal needs one master, and the others a majority of the voters. */
function spareCount({ journal, masters: all }: ClusterStatus): number {
  const voters = all.filter(({ voter }) => voter);
  const needed = journal === "zookeeper" ? 1 : Math.floor(voters.length / 2) + 1;
  return Math.max(
    0,
    voters.filter(({ reachable, notReady }) => reachable !== false && notReady === undefined).length - needed,
  );
}

function roleOf({ role, voter, reachable, notReady }: MasterStatus): Content {
  if (reachable === false) return badge("unreachable", "bad");
  if (role === "leader") return badge("leader", "good");
  return notReady === undefined ? badge(voter ? "standby" : "learner", "idle") : badge("not ready", "bad");
}
