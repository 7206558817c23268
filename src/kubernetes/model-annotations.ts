/** The annotations with which a pod follows models, as the controller and the driver read them (docs/formats/csi.md). */

/** By the author: the names to follow, separated by commas. */
export const modelAnnotation = "headpond.dev/model";
/** By the controller: a commit for each name. With one name it is a plain commit, which an engine can take as its revision. */
export const commitAnnotation = "headpond.dev/commit";
/** The names that the commits belong to, so that an edited name never gets the commit of the former one. */
const commitOfAnnotation = "headpond.dev/commit-of";
/** On a pod: the names for which its template had no final commit, and that the controller has decided. */
export const assignedAnnotation = "headpond.dev/assigned";
/** By the controller, beside a template's commits: a pod must wait for its assignment, because its group may have others. */
export const provisionalAnnotation = "headpond.dev/provisional";
/** On a Deployment or StatefulSet: stands for `modelAnnotation` with the names of its inline volumes. */
export const followLabel = "headpond.dev/follow";

export type Annotations = Readonly<Record<string, string | undefined>>;

export function annotatedNames(annotations: Annotations = {}): string[] {
  return [...new Set(listIn(annotations[modelAnnotation]))].filter(Boolean);
}

export function assignedNames(annotations: Annotations = {}): string[] {
  return listIn(annotations[assignedAnnotation]).filter(Boolean);
}

/** A commit counts only for a name that is followed. It is not validated. */
export function annotatedCommit(annotations: Annotations | undefined, name: string): string | undefined {
  if (annotations?.[commitAnnotation] === undefined) return undefined;
  if (!annotatedNames(annotations).includes(name) && !assignedNames(annotations).includes(name)) return undefined;
  const names = listIn(annotations[commitOfAnnotation] ?? annotations[modelAnnotation]);
  return listIn(annotations[commitAnnotation])[names.indexOf(name)] || undefined;
}

/** Whether the controller may still give the pod another commit than its template has. */
export function isProvisional(annotations: Annotations | undefined, name: string): boolean {
  return (
    annotations?.[provisionalAnnotation] !== undefined &&
    annotatedNames(annotations).includes(name) &&
    !assignedNames(annotations).includes(name)
  );
}

/** Whether the commit was stored by a controller that did not write `commitOfAnnotation` yet. */
export function hasEarlierCommit(annotations: Annotations): boolean {
  return annotations[commitAnnotation] !== undefined && annotations[commitOfAnnotation] === undefined;
}

/** The annotations that give `names` their commits. Without any commit, their values are undefined. */
export function commitAnnotations(
  names: readonly string[],
  commitOf: (name: string) => string | undefined,
): Annotations {
  const commits = names.map(commitOf);
  const hasAny = commits.some((commit) => commit !== undefined);
  return {
    [commitAnnotation]: hasAny ? commits.join(",") : undefined,
    [commitOfAnnotation]: hasAny ? names.join(",") : undefined,
  };
}

function listIn(text = ""): string[] {
  return text
    .trim()
    .split(/,\s*|\n/)
    .map((each) => each.trim());
}
