/** Decides which versions of one model each of its policies loads, retains and frees, given what its names have journaled. */

import { defined } from "../../base/defined.ts";
import { type ModelVersion } from "../../base/models/aliases.ts";
import { homeOwner, type StoredPolicy } from "../../base/models/policies.ts";
import { isRejectedIn, isSameVersion } from "../../base/models/version-identity.ts";
import { type Decision, decide, type NameUse } from "./decisions.ts";
import type { HomeFacts, RolloutFacts } from "./facts.ts";
import { isCleared } from "./gates.ts";
import { mirroredName } from "./orders.ts";
import { type FilesOf, hasFilesOf, rejectionOfFiles } from "./rejected-files.ts";
import { isAmong, type NameState, nameOfPolicy, rejectedBy, retainedForAbort } from "./state.ts";
import type { ModelVersions, Version } from "./versions.ts";

/** `lines`: one for each policy of the model. `assumeValid` takes unread files for sound, as previews do. */
export function decideModel(
  lines: readonly ModelVersions[],
  names: readonly NameState[],
  facts: RolloutFacts,
  { assumeValid = false } = {},
): Decision[] {
  const decisions = lines.flatMap((line) => {
    const own = restrictToHome(line, facts.home);
    if (own === undefined) return [];
    const policy = own.governing?.rule.policy;
    const good =
      policy?.owner === homeOwner
        ? (facts.home.model(own.series)?.good ?? [])
        : names.flatMap((name) => (isMovedBy(name, policy) ? (retainedForAbort(name) ?? []) : []));
    return decide(
      { ...withRollout(own, names, facts), good },
      {
        nowMs: facts.nowMs,
        lacksSpace: facts.lacksSpace,
        isChecked: (version) => assumeValid || isChecked(version, facts),
        useOf: (version) =>
          useOf(
            version,
            own,
            names.filter((name) => isMovedBy(name, policy)),
            facts,
          ),
      },
    );
  });
  return decisions.map((decision) =>
    decision.governing === undefined ? releasing(decision, decisions, names) : decision,
  );
}

/** Home decides which models its policies govern, and which version is the newest. Other lines pass unchanged. */
export function restrictToHome(line: ModelVersions, home: HomeFacts): ModelVersions | undefined {
  const policy = line.governing?.rule.policy;
  if (policy?.owner !== homeOwner) return line;
  const wanted = home.model(line.series)?.policies.find(({ name }) => mirroredName(name) === policy.name);
  if (wanted === undefined) return undefined;
  const published = line.versions.filter(({ publishedMs }) => publishedMs !== undefined);
  const newest = published.find(({ path, commit }) => path === wanted.path && commit === wanted.commit);
  const versions = newest === undefined ? published : [...published.filter((each) => each !== newest), newest];
  return { ...line, versions };
}

export function isSameContent(known: ModelVersion, version: Version, facts: RolloutFacts): boolean {
  if (isSameVersion(known, version, version.series) || hasFilesOf(known, version, retainedIn(facts))) return true;
  return (
    known.path === version.path && version.contents !== undefined && facts.contentsOf?.(known) === version.contents
  );
}

export function retainedIn(facts: RolloutFacts): FilesOf {
  return ({ path, commit }) => {
    const files = commit === undefined ? undefined : facts.filesOf(path, commit);
    return files && { path, files };
  };
}

function withRollout(line: ModelVersions, names: readonly NameState[], facts: RolloutFacts): ModelVersions {
  const { series, governing } = line;
  const own = governing && names.find(({ name }) => name === nameOfPolicy(governing.rule.policy));
  const rejected = rejectedBy(names).map((each) => ({
    ...each,
    ...defined({ contents: each.contents ?? facts.contentsOf?.(each) }),
  }));
  const next = own?.next?.kind === "policy" ? own.next.to : undefined;
  if (rejected.length === 0) return next === undefined ? line : { ...line, next };
  const versions = line.versions.map((version) => {
    const rejection =
      rejected.find((each) => isRejectedIn([each], version, series)) ??
      rejected.find((each) => !version.isAliased && isSameVersion(each, version, series)) ??
      names.flatMap((state) => rejectionOfFiles(state, version, retainedIn(facts)) ?? []).at(0);
    return rejection === undefined ? version : { ...version, rejection };
  });
  return { ...line, versions, next };
}

/** A version directory that is in use keeps its rank while a change to it is checked, so that aliases stay. */
function isChecked(version: Version, facts: RolloutFacts): boolean {
  const { path, series, publishedMs, isAliased } = version;
  if (publishedMs !== undefined || isAliased || facts.checkOf(version).isInspected) return true;
  return path !== series && facts.publishedOf(series).some((each) => each.path === path);
}

/** Beside a policy with an owner, aliases retain their versions by themselves. They must not where it makes room. */
function releasing(ofAliases: Decision, all: readonly Decision[], names: readonly NameState[]): Decision {
  const isTaken = (version: Version): boolean =>
    all.some(
      ({ governing, leaving }) =>
        isAmong(leaving, version, version.series) &&
        namesOn(version, names).every((name) => isMovedBy(name, governing?.rule.policy)),
    );
  return ofAliases.held.some(isTaken)
    ? { ...ofAliases, held: ofAliases.held.filter((each) => !isTaken(each)) }
    : ofAliases;
}

function namesOn(version: Version, names: readonly NameState[]): NameState[] {
  return names.filter(({ serving, series }) => isSameVersion(serving, version, series));
}

function isMovedBy({ name, isFromHome }: NameState, policy: StoredPolicy | undefined): boolean {
  return policy?.owner === homeOwner ? isFromHome === true : name === policy?.alias;
}

/** `names`: those that the line's policy moves. A version that waits at a gate never displaces a served one. */
function useOf(
  version: Version,
  { versions, series }: ModelVersions,
  names: readonly NameState[],
  facts: RolloutFacts,
): NameUse | undefined {
  if (names.some(({ next }) => isSameVersion(next?.to, version, series))) return "next";
  const onlyLacksSpace = ({ next, pausedBy }: NameState): boolean =>
    next !== undefined &&
    isCleared(next) &&
    (pausedBy === undefined || next.kind !== "policy") &&
    versions.some((each) => isSameVersion(each, next.to, series) && facts.lacksSpace(each));
  const serving = namesOn(version, names);
  if (serving.length === 0) return undefined;
  return serving.every(onlyLacksSpace) ? "replaceable" : "served";
}
