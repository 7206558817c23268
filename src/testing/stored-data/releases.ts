/** The releases whose stored data is recorded, oldest first. */

import { releaseCommits } from "../processes/earlier-release.ts";

export type Release = {
  readonly name: string;
  readonly commit: string;
  /** Whether this is the named release, or a later one. */
  readonly isAtLeast: (name: string) => boolean;
};

/** Their programs are no longer supported, but their data is. Two builds have called themselves 0.1.0. */
const retired = {
  "0.1.0-first": "4815cb3",
  "0.1.0": "a514ed5",
  "0.2.0": "3dba2e0b",
  "0.3.0": "5da5c874",
  "0.4.0": "6f08fd8b",
  "0.5.0": "af8a6a34",
  "0.6.0": "6074cc28",
  "0.7.0": "1472b53d",
  "0.8.0": "0eda3f85",
  "0.8.2": "677c1850",
  "0.9.0": "e5cf1761",
  "0.10.0": "6e220d0c",
  "0.11.0": "59abf1f3",
  "0.12.0": "845fcca3",
};

const commits = { ...retired, ...releaseCommits() };
const names = Object.keys(commits);

export const releases: readonly Release[] = Object.entries(commits).map(([name, commit], index) => ({
  name,
  commit,
  isAtLeast: (other) => index >= indexOf(other),
}));

export function releaseNamed(name: string): Release {
  return releases[indexOf(name)] as Release;
}

function indexOf(name: string): number {
  if (!names.includes(name)) throw new Error(`${name} is not a release: choose from ${names.join(", ")}`);
  return names.indexOf(name);
}
