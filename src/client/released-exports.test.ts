/**
 * Everything that a released SDK exported. Entries are only ever added. The type check verifies the types and the class
 * members, and the tests verify what exists at run time.
 */

import assert from "node:assert/strict";
import { test } from "node:test";
import * as sdk from "./connect.ts";

/** The values of 4815cb3. a514ed5 added none. */
const values = ["HeadpondClient", "HeadpondError", "connect", "isHeadpondError"] as const;

type TypesOf4815cb3 = [
  sdk.AttributeChanges,
  sdk.CallOptions,
  sdk.ChangeOptions,
  sdk.ConnectOptions,
  sdk.CreateOptions,
  sdk.FileDescriptor,
  sdk.FileStatus,
  sdk.HeadpondFile,
  sdk.ListOptions,
  sdk.LoadJob,
  sdk.LoadOptions,
  sdk.MakeDirectoryOptions,
  sdk.MountInfo,
  sdk.ReadOptions,
  sdk.WatchOptions,
  sdk.WriteBody,
  sdk.WriteOptions,
];

type TypesAddedByA514ed5 = [
  sdk.AccessChange,
  sdk.AccessState,
  sdk.Alias,
  sdk.AliasSwitch,
  sdk.Aliases,
  sdk.Attributes,
  sdk.BackupItem,
  sdk.BackupRequest,
  sdk.ByteSink,
  sdk.Caller,
  sdk.ChangeEvent,
  sdk.CheckpointResult,
  sdk.Clock,
  sdk.ClusterId,
  sdk.ClusterStatus,
  sdk.Connection,
  sdk.Consistency,
  sdk.ContentDigest,
  sdk.CreatedFile,
  sdk.Credential,
  sdk.CredentialInfo,
  sdk.DrainStatus,
  sdk.Egress,
  sdk.EgressQuestion,
  sdk.ErrorCode,
  sdk.ErrorDetails,
  sdk.ErrorDocument,
  sdk.FileKind,
  sdk.FileLocation,
  sdk.FileRange,
  sdk.FileVersionId,
  sdk.FreedBytes,
  sdk.Grant,
  sdk.HeadpondErrorOptions,
  sdk.HookStatus,
  sdk.HookTest,
  sdk.Hooks,
  sdk.Identification,
  sdk.InodeId,
  sdk.InodeRef,
  sdk.JobFailure,
  sdk.JobId,
  sdk.JobState,
  sdk.JobStatus,
  sdk.JobWorkerProgress,
  sdk.JournalMove,
  sdk.JournalStatus,
  sdk.JournalVerification,
  sdk.Limit,
  sdk.Listener,
  sdk.LoadPlan,
  sdk.LocalReader,
  sdk.LogFields,
  sdk.Logger,
  sdk.MasterId,
  sdk.MasterStatus,
  sdk.MemberList,
  sdk.Membership,
  sdk.ModelStatus,
  sdk.ModelVersion,
  sdk.MountId,
  sdk.MountOptions,
  sdk.MoveReport,
  sdk.Network,
  sdk.NewCredential,
  sdk.NewHook,
  sdk.Outcome,
  sdk.Path,
  sdk.Permissions,
  sdk.Place,
  sdk.PlannedStep,
  sdk.Policies,
  sdk.Policy,
  sdk.PolicyPlan,
  sdk.PolicyStatus,
  sdk.PriceChange,
  sdk.PriceList,
  sdk.PriceState,
  sdk.ReadFrom,
  sdk.ReadInfo,
  sdk.ReadRequest,
  sdk.ReadyState,
  sdk.RemoveOptions,
  sdk.Revision,
  sdk.Right,
  sdk.ServerInfo,
  sdk.SetAliasOptions,
  sdk.StoredPolicy,
  sdk.StreamRequest,
  sdk.SyncProgress,
  sdk.Timer,
  sdk.TlsMode,
  sdk.TlsOptions,
  sdk.TtlAction,
  sdk.VersionState,
  sdk.VersionStatus,
  sdk.WorkerAddress,
  sdk.WorkerId,
  sdk.WorkerList,
  sdk.WorkerState,
  sdk.WorkerStatus,
  sdk.WrittenFile,
];

const clientOf4815cb3 = [
  "cancelJob",
  "close",
  "cluster",
  "create",
  "drain",
  "drains",
  "free",
  "holders",
  "job",
  "jobs",
  "journalBackup",
  "journalCheckpoint",
  "journalStatus",
  "journalVerify",
  "list",
  "load",
  "location",
  "membership",
  "mkdir",
  "models",
  "mount",
  "mounts",
  "open",
  "openVersion",
  "pin",
  "planLoad",
  "remove",
  "rename",
  "replicas",
  "retryJob",
  "revision",
  "serverInfo",
  "setAttributes",
  "stat",
  "sync",
  "ttl",
  "unmount",
  "watch",
  "watchJob",
  "workers",
  "write",
] satisfies (keyof sdk.HeadpondClient)[];

const clientAddedByA514ed5 = [
  "aliases",
  "authorize",
  "egress",
  "hooks",
  "identify",
  "permissions",
  "policies",
  "prices",
] satisfies (keyof sdk.HeadpondClient)[];

/** Members of the client's parts, by the property that holds each. */
const parts = {
  aliases: ["list", "remove", "set"] satisfies (keyof sdk.Aliases)[],
  egress: ["budgets", "removeBudget", "report", "setBudget"] satisfies (keyof sdk.Egress)[],
  hooks: ["add", "list", "remove", "test"] satisfies (keyof sdk.Hooks)[],
  membership: [
    "add",
    "audit",
    "members",
    "move",
    "promote",
    "remove",
    "secretKeys",
    "transfer",
  ] satisfies (keyof sdk.Membership)[],
  permissions: ["change", "state"] satisfies (keyof sdk.Permissions)[],
  policies: ["list", "plan", "remove", "set", "versions"] satisfies (keyof sdk.Policies)[],
  prices: ["change", "state"] satisfies (keyof sdk.PriceList)[],
};

type HandleMembers = [
  Pick<sdk.HeadpondFile, "borrowedStream" | "close" | "descriptor" | "read" | "sendTo" | "sizeBytes" | "stream">,
  Pick<sdk.LoadJob, "cancel" | "done" | "id" | "plan" | "progress" | "started" | "status">,
];

/** Uses the types above, so that they are not removed as unused. */
undefined satisfies TypesOf4815cb3 | TypesAddedByA514ed5 | HandleMembers | undefined;

test("every released value is exported", () => {
  assert.deepEqual(
    values.filter((name) => !Object.hasOwn(sdk, name)),
    [],
  );
});

test("a client is an instance of HeadpondClient, and has every released member", async () => {
  await using client = sdk.connect({ masters: "127.0.0.1:1" });
  assert.ok(client instanceof sdk.HeadpondClient);
  assert.deepEqual(
    [...clientOf4815cb3, ...clientAddedByA514ed5].filter((name) => !(name in client)),
    [],
  );
  for (const [part, names] of Object.entries(parts)) {
    assert.deepEqual(
      names.filter((name) => !(name in client[part as keyof typeof parts])),
      [],
      part,
    );
  }
});
