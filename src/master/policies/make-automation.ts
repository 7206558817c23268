/** Assembles `Automation` and its stores from a master's components. */

import type { Path } from "../../base/path.ts";
import { Automation, type AutomationDependencies } from "./automation.ts";
import { ModelLines, type ModelLinesDependencies } from "./model-lines.ts";
import { PolicyStore } from "./policy-store.ts";
import { Publishing, type PublishingDependencies } from "./publishing.ts";
import { RevisionTrees } from "./revision-trees.ts";
import type { StoredDocumentsParts } from "./stored-documents.ts";
import { VersionStore } from "./version-store.ts";

type Made = "trees" | "versions" | "lines" | "publishing" | "policies";

export type AutomationParts = Omit<AutomationDependencies, Made> &
  Omit<ModelLinesDependencies, Made> &
  Omit<PublishingDependencies, Made | "limits"> & {
    readonly namespace: ConstructorParameters<typeof RevisionTrees>[0]["namespace"] & {
      readonly documents: ReturnType<StoredDocumentsParts["documents"]>;
    };
    readonly blockMap: ConstructorParameters<typeof RevisionTrees>[0]["blockMap"];
    readonly proposer: StoredDocumentsParts["proposer"];
    readonly hubRoot: Path | undefined;
    readonly publishingLimits: PublishingDependencies["limits"];
  };

export function makeAutomation({ publishingLimits = {}, ...parts }: AutomationParts): Automation {
  const stored = { documents: () => parts.namespace.documents, proposer: parts.proposer };
  const isThere = (path: Path): boolean => parts.namespace.find(path) !== undefined;
  const versions = new VersionStore({ ...stored, isThere });
  const made = { ...parts, trees: new RevisionTrees(parts), versions };
  const publishing = new Publishing({ ...made, limits: publishingLimits });
  return new Automation({ ...made, policies: new PolicyStore(stored), lines: new ModelLines(made), publishing });
}
