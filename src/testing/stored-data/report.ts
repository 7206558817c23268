/**
 * Asks a cluster what it has. The recorder does that with the SDK of the release that wrote the data, and the test with
 * today's. Replies are saved whole, so the test can compare more of them without a new recording.
 */

import type { WorkloadProgress } from "../../base/models/workload-record.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Manifest } from "../kubernetes/workload-objects.ts";
import type { Release } from "./releases.ts";

export type Report = Awaited<ReturnType<typeof reportOf>>;

/** Commands that a release has applied, with one character for each byte, and the digest of its state after them. */
export type CommandLog = { readonly level: number; readonly entries: readonly string[]; readonly digest: string };

export type RecordedWorkload = {
  readonly manifest: Manifest;
  /** What the controller has journaled. Release 0.10.0 annotated the manifest instead. */
  readonly progress?: WorkloadProgress[];
  /** What it noted at its next pass, at `laterMs`. */
  readonly later: Partial<WorkloadProgress>[];
};

/** `recording.json`, beside the data. */
export type Recording = {
  readonly home: Report;
  /** The SHA-256 of each file that the worker has cached, by path. */
  readonly cached: Readonly<Record<string, string>>;
  /** The state's digest at the end of the backup, which starts at the first entry. */
  readonly digest: string;
  readonly raft: Report;
  readonly shared: Report;
  readonly logs: readonly CommandLog[];
  readonly workload?: RecordedWorkload;
  readonly site?: { readonly report: Report; readonly cached: Recording["cached"] };
};

/** The data holds only the hashes of these tokens, and no cluster but the recorded ones accepts them. */
export const tokens = { admin: "hp_admin_recorded", node: "recorded-".repeat(4) };

/** Leaves out what `release` did not have. */
export async function reportOf(client: HeadpondClient, { isAtLeast }: Release) {
  const since = <T>(name: string, ask: () => Promise<T>): Promise<T> | undefined =>
    isAtLeast(name) ? ask() : undefined;
  return {
    files: await Array.fromAsync(client.list("/", { recursive: true })),
    mounts: await client.mounts(),
    jobs: await client.jobs(),
    policies: await since("0.1.0", () => client.policies.list()),
    versions: await since("0.1.0", () => client.policies.versions()),
    aliases: await since("0.1.0", () => client.aliases.list()),
    access: await since("0.1.0", () => client.permissions.state()),
    budgets: await since("0.1.0", () => client.egress.budgets()),
    leases: await since("0.3.0", () => client.leases.list()),
    quotas: await since("0.8.0", () => client.quotas.list()),
    sites: await since("0.8.0", () => client.sites.list()),
    rollouts: await since("0.9.0", () => client.rollouts.list()),
  };
}

export async function digestsOf(client: HeadpondClient, paths: readonly string[]): Promise<Record<string, string>> {
  const digests: Record<string, string> = {};
  for (const path of paths) {
    const parts: Uint8Array[] = [];
    // A stream reuses its buffers.
    for await (const part of (await client.open(path)).stream()) parts.push(Buffer.from(part));
    digests[path] = digestHex("sha256", Buffer.concat(parts));
  }
  return digests;
}
