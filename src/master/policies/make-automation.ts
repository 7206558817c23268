/** Assembles `Automation` and its stores from a master's components. */

import type { Path } from "../../base/path.ts";
import type { Metrics } from "../../io/metrics.ts";
import { Automation, type AutomationDependencies } from "./automation.ts";
import { FileReader, type FileReaderDependencies } from "./file-reader.ts";
import { Inspection } from "./inspection.ts";
import { ModelLines, type ModelLinesDependencies } from "./model-lines.ts";
import { blockingCauses } from "./obstacles.ts";
import { PolicyStore } from "./policy-store.ts";
import { publishingLimits as limitsDefault, Publishing, type PublishingDependencies } from "./publishing.ts";
import { ReadyNotices, type ReadyNoticesDependencies } from "./ready-notices.ts";
import { RevisionTrees } from "./revision-trees.ts";
import type { StoredDocumentsParts } from "./stored-documents.ts";
import { VersionStore } from "./version-store.ts";

type Made = "trees" | "versions" | "lines" | "publishing" | "policies" | "inspection" | "ready";

export type AutomationParts = Omit<AutomationDependencies, Made> &
  FileReaderDependencies &
  Omit<ReadyNoticesDependencies, "documents" | "quietMs"> &
  Omit<ModelLinesDependencies, Made> &
  Omit<PublishingDependencies, Made | "limits"> & {
    readonly namespace: ConstructorParameters<typeof RevisionTrees>[0]["namespace"] & {
      readonly documents: ReturnType<StoredDocumentsParts["documents"]>;
    };
    readonly blockMap: ConstructorParameters<typeof RevisionTrees>[0]["blockMap"];
    readonly proposer: StoredDocumentsParts["proposer"];
    readonly metrics: Metrics;
    readonly hubRoot: Path | undefined;
    readonly publishingLimits: PublishingDependencies["limits"];
  };

export function makeAutomation({ publishingLimits = {}, ...parts }: AutomationParts): Automation {
  const stored = { documents: () => parts.namespace.documents, proposer: parts.proposer };
  const isThere = (path: Path): boolean => parts.namespace.find(path) !== undefined;
  const versions = new VersionStore({ ...stored, isThere });
  const made = { ...parts, trees: new RevisionTrees(parts), versions };
  const publishing = new Publishing({
    ...made,
    inspection: new Inspection(new FileReader(parts)),
    limits: publishingLimits,
  });
  const ready = new ReadyNotices({ ...parts, ...stored, quietMs: publishingLimits.quietMs ?? limitsDefault.quietMs });
  const automation = new Automation({
    ...made,
    policies: new PolicyStore(stored),
    lines: new ModelLines(made),
    publishing,
    ready,
  });
  parts.metrics.gaugeVector(
    "headpond_master_rollouts_blocked",
    "Model versions that a policy cannot roll out, by cause (leader only)",
    ["cause"],
    () => {
      const byCause = Map.groupBy(automation.obstacles, ({ cause }) => cause);
      return blockingCauses.map((cause) => ({ labels: { cause }, value: byCause.get(cause)?.length ?? 0 }));
    },
  );
  return automation;
}
