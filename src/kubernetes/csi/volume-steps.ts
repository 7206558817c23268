/** The stages of a volume. Its stored record alone decides what comes next, so a restarted driver continues there. */

import type { JobId } from "../../base/ids.ts";
import type { AdmittedModel, CachedModel, ExportedModel, VolumeRecord } from "./volume-store.ts";

export type VolumeStep =
  /** Resolve the name with the pod's token. */
  | { readonly kind: "admit" }
  /** Find the model on this node, or start its load. */
  | { readonly kind: "find"; readonly model: AdmittedModel }
  | { readonly kind: "load"; readonly model: AdmittedModel; readonly jobId: JobId }
  /** Lease and mount. A volume that has had a directory keeps it, also after a reboot. */
  | { readonly kind: "mount"; readonly model: AdmittedModel; readonly wanted: ExportedModel | CachedModel }
  /** Its FUSE mount is final. */
  | { readonly kind: "stay lazy" };

export function nextStep({ staysLazy, model, exported, cached, jobId }: Partial<VolumeRecord>): VolumeStep {
  if (staysLazy) return { kind: "stay lazy" };
  if (model === undefined) return { kind: "admit" };
  const wanted = exported ?? cached;
  if (wanted !== undefined) return { kind: "mount", model, wanted };
  return jobId === undefined ? { kind: "find", model } : { kind: "load", model, jobId };
}
