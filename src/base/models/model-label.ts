/** Shows the path of a model as the name by which users know it. JSON output keeps the paths. */

import { repositoryOfDirectory, snapshotOf } from "./hub-layout.ts";
import { hubSettingsDefault } from "./hub-settings.ts";
import { formatHubUri } from "./hub-uri.ts";

const shortCommitLength = 7;

/** `hf://org/name` for a Hub model, `org/name[/version]` for the cluster's own, and otherwise the path. An `@alias` stays. */
export function modelLabel(path: string): string {
  return hubNameOf(path) ?? ownNameOf(path) ?? path;
}

/** Like `modelLabel`, with the commit of a Hub model: for output that has no column for the version. */
export function versionLabel(path: string): string {
  const name = hubNameOf(path);
  const commit = snapshotOf(path)?.commit;
  return name === undefined || commit === undefined
    ? modelLabel(path)
    : `${name}@${commit.slice(0, shortCommitLength)}`;
}

/** Replaces the paths in a sentence about models. Those of mounts stay, and so do commands in backticks. */
export function withModelNames(text: string): string {
  return text.replace(/`[^`]*`|(?<!\S|mount )\/\S*[^\s.,:;)]/g, versionLabel);
}

/** The message of a check. Only those of policies and waits are about models: the others name mounts and disks. */
export function findingText({ check, message }: { readonly check: string; readonly message: string }): string {
  return check === "waits" || check.startsWith("policy ") ? withModelNames(message) : message;
}

function hubNameOf(path: string): string | undefined {
  const snapshot = snapshotOf(path);
  const directory = below(hubSettingsDefault.path, snapshot?.path === path ? snapshot.repository : path);
  const [, name = "", revision] = /^([^/@]+)(?:@([^/]+))?$/.exec(directory ?? "") ?? [];
  const repository = repositoryOfDirectory(name);
  return repository === undefined ? undefined : formatHubUri({ repository, revision });
}

function ownNameOf(path: string): string | undefined {
  const name = below(hubSettingsDefault.root, path);
  // A command would take it for an option.
  return name?.includes("/") === true && !name.startsWith("-") ? name : undefined;
}

function below(directory: string, path: string): string | undefined {
  return path.startsWith(`${directory}/`) ? path.slice(directory.length + 1) : undefined;
}
