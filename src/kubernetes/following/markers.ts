/**
 * Finds where an object of any kind names a model, and writes commits beside those names. It only adds fields that the
 * author's manifest lacks, which a GitOps tool therefore keeps. No I/O.
 */

import type { V1CSIVolumeSource } from "@kubernetes/client-node";
import {
  type Annotations,
  annotatedCommit,
  annotatedNames,
  commitAnnotation,
  commitAnnotations,
  modelAnnotation,
  provisionalAnnotation,
} from "../model-annotations.ts";

export const driverName = "csi.headpond.dev";

/** A map in an object that names models. */
export type Marker = {
  /**
   * `template`: annotations within `spec`. `listed`: the same within a list, which an apply replaces as a whole.
   * `metadata`: the object's own annotations, which some operators copy to their pods. `volume`: a volume's attributes.
   */
  readonly type: "template" | "listed" | "metadata" | "volume";
  /** A JSON pointer. */
  readonly pointer: string;
  readonly names: readonly string[];
  readonly values: Annotations;
};

export type Scan = {
  readonly markers: readonly Marker[];
  readonly serviceAccounts: readonly string[];
  /** A container takes the commit from the downward API, so its pod must have it from its creation. */
  readonly readsCommit: boolean;
};

/** Of a JSON patch. */
export type Operation = { readonly op: "add" | "remove"; readonly path: string; readonly value?: unknown };

export function scanObject(spec: unknown, own: Annotations = {}): Scan {
  const markers: Marker[] = [];
  const serviceAccounts: string[] = [];
  let readsCommit = false;
  const annotated = (type: Marker["type"], pointer: string, all: Annotations): void => {
    const values = ownAnnotations(all);
    if (values[modelAnnotation] !== undefined) markers.push({ type, pointer, names: annotatedNames(values), values });
  };
  const visit = (parent: object, at: string, isListed: boolean): void => {
    for (const [key, value] of Object.entries(parent) as [string, unknown][]) {
      if (key === "serviceAccountName" && typeof value === "string") serviceAccounts.push(value);
      readsCommit ||= key === "fieldPath" && value === `metadata.annotations['${commitAnnotation}']`;
      if (typeof value !== "object" || value === null) continue;
      const pointer = pointerTo(at, key);
      const volume = key === "csi" ? modelVolume(value as V1CSIVolumeSource) : undefined;
      if (volume !== undefined)
        markers.push({
          type: "volume",
          pointer: `${pointer}/volumeAttributes`,
          names: [volume.name],
          values: volume.values,
        });
      else if (/annotations$/i.test(key)) annotated(isListed ? "listed" : "template", pointer, value as Annotations);
      else visit(value, pointer, isListed || Array.isArray(value));
    }
  };
  visit({ spec }, "", false);
  annotated("metadata", "/metadata/annotations", own);
  return { markers, serviceAccounts, readsCommit };
}

/** Undefined for a compile cache, and for the volume of another driver. */
export function modelVolume(csi: Pick<V1CSIVolumeSource, "driver" | "volumeAttributes"> | undefined) {
  const values: Annotations = csi?.volumeAttributes ?? {};
  const { model } = values;
  if (csi?.driver !== driverName || typeof model !== "string") return undefined;
  return {
    name: model.trim(),
    commit: attributeCommit(values),
    isEager: !/lazy/i.test(String(values["mode"])),
    values,
  };
}

export function commitAt({ type, values }: Marker, name: string): string | undefined {
  return type === "volume" ? attributeCommit(values) : annotatedCommit(values, name);
}

/** An undefined commit is removed. Other names keep theirs. */
export function commitOperations(
  marker: Marker,
  commits: ReadonlyMap<string, string | undefined>,
  areProvisional: boolean,
): Operation[] {
  const { type, pointer, names, values } = marker;
  const commitOf = (name: string) => (commits.has(name) ? commits.get(name) : commitAt(marker, name));
  if (names.every((name) => commitOf(name) === commitAt(marker, name))) return [];
  if (type !== "volume") {
    const provisional = areProvisional && names.some(commitOf) ? "true" : undefined;
    return mapOperations(pointer, values, {
      ...commitAnnotations(names, commitOf),
      [provisionalAnnotation]: provisional,
    });
  }
  const commit = commitOf(names[0] ?? "");
  return mapOperations(pointer, values, { commit, commitOf: commit && names[0] });
}

/** Changes the keys of `wanted` in the map at `pointer`. `present` is undefined if there is no such map yet. */
export function mapOperations(pointer: string, present: Annotations | undefined, wanted: Annotations): Operation[] {
  const changes = Object.entries(wanted).flatMap(([key, value]): Operation[] => {
    if (value === present?.[key]) return [];
    const path = pointerTo(pointer, key);
    return [value === undefined ? { op: "remove", path } : { op: "add", path, value }];
  });
  return present === undefined && changes.length > 0 ? [{ op: "add", path: pointer, value: {} }, ...changes] : changes;
}

/** Headpond's entries. A custom resource may have values of any type. */
export function ownAnnotations(all: Annotations): Record<string, string> {
  const isOwn = (entry: [string, unknown]): entry is [string, string] =>
    entry[0].startsWith("headpond.dev/") && typeof entry[1] === "string";
  return Object.fromEntries(Object.entries(all).filter(isOwn));
}

function attributeCommit({ model, commit, commitOf = model }: Annotations): string | undefined {
  return typeof commit === "string" && String(commitOf).trim() === model?.trim()
    ? commit.trim() || undefined
    : undefined;
}

function pointerTo(parent: string, key: string): string {
  return `${parent}/${key.replaceAll("~", "~0").replaceAll("/", "~1")}`;
}
