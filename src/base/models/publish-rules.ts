/** Decides from names what `publish` skips, and whether it was given the wrong directory. Pure. */

import { lastName } from "../path.ts";
import { isInLogFolder } from "./file-roles.ts";
import { snapshotsOfCache } from "./hub-layout.ts";
import { isModelWeights } from "./model-files.ts";
import { compareVersionNames, isStrayName, isTemporaryName, isVersionName } from "./version-names.ts";

const credentialFolder =
  /(?:^|\/)\.(?:ssh|aws|azure|gnupg|kube|docker|kaggle|config\/(?:gcloud|gh|rclone|headpond))(?:\/|$)/;
const credentialNames = [
  /^(?:.*\.env|\.envrc|\.env\.(?!(?:example|sample|template)$).*)$/,
  /^(?:[._]netrc|\.git-credentials|\.npmrc|\.pypirc|\.pgpass|\.s3cfg|\.boto|\.vault-token|rclone\.conf|kubeconfig)$/,
  /^(?:id_(?:rsa|dsa|ecdsa|ed25519)(?:_sk)?|.*\.(?:pem|key|p12|pfx))$/,
  /^(?:\.?token|stored_tokens|\.?hf[-_]token(?:\.txt)?)$/,
  /^(?:(?:.*[-_])?credentials(?:\.json)?|(?:service[-_]?account|client_secret).*\.json|kaggle\.json|secrets\.(?:json|toml|ya?ml))$/,
];

/** Whether well-known tools keep secrets in a file of this name. */
export function isCredentialFile(path: string): boolean {
  const name = lastName(path).toLowerCase();
  return credentialFolder.test(path) || credentialNames.some((pattern) => pattern.test(name));
}

export type WrongDirectory = {
  /** What the directory is instead of a model. */
  readonly what: string;
  /** The folder that was probably meant. */
  readonly folder: string;
};

/** `mainCommit` is the content of `refs/main`, if there is such a file. */
export function wrongDirectory(paths: readonly string[], mainCommit?: string): WrongDirectory | undefined {
  const snapshots = snapshotsOfCache(paths);
  const snapshot = snapshots.find((folder) => folder === `snapshots/${mainCommit}`) ?? snapshots[0];
  if (snapshot !== undefined) return { what: "is a repository in the cache of a Hub client", folder: snapshot };
  // A model repository of Triton has its weights in numbered folders.
  if (paths.some((path) => path.endsWith("config.pbtxt"))) return undefined;
  const folders = paths.filter((path) => isModelWeights(path) || path.endsWith(".distcp")).map(checkpointOf);
  if (folders.includes(undefined)) return undefined;
  const checkpoints = [...new Set(folders)].filter((folder) => folder !== undefined);
  const folder = checkpoints
    .sort((a, b) => preference(a) - preference(b) || compareVersionNames(lastName(a), lastName(b)))
    .at(-1);
  return folder === undefined ? undefined : { what: "has only checkpoints, and no weights of its own", folder };
}

/** The outermost folder above the file that is named like a checkpoint. A bare number may be a component of a model. */
function checkpointOf(path: string): string | undefined {
  const folders = path.split("/").slice(0, -1);
  const at = folders.findIndex(
    (name) => !/^\d\d?$/.test(name) && !isInLogFolder(`${name}/`) && (isVersionName(name) || isStrayName(name)),
  );
  return at < 0 ? undefined : folders.slice(0, at + 1).join("/");
}

/** `final` or `best` is likelier to be meant than a numbered checkpoint, and that than an unfinished one. */
function preference(folder: string): number {
  if (isTemporaryName(lastName(folder))) return 0;
  return isVersionName(lastName(folder)) ? 1 : 2;
}
