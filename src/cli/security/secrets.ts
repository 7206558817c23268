/**
 * `secrets ls|rotate|share|seal`: manages the keys that encrypt mount secrets (docs/operations/security.md). The commands send
 * each master its step in turn. All state is in the masters and keys pass through only wrapped, so an interrupted
 * command can be run again.
 */

import type { Command } from "commander";
import { HeadpondError } from "../../base/errors.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { SecretKeysReport } from "../../rpc/master/administration.ts";
import { askMasters } from "../core/ask-masters.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";

type KeyHolder = {
  readonly id: string;
  readonly isLeader: boolean;
  readonly client: HeadpondClient;
  readonly report: SecretKeysReport;
};

export function addSecrets({ program, signal }: Commands): void {
  const secrets = program.command("secrets").description("Manage the encryption of under store secrets");
  addList(secrets, signal);
  leaf(secrets, "rotate", "Create a new encryption key and re-encrypt all secrets with it", "headpond secrets rotate", {
    details:
      "The cluster keeps serving, but all masters must be reachable. Keep a copy of secrets.key apart from your backups.",
  })
    .option("--forget", "Delete the older keys; secrets in older backups can then no longer be decrypted")
    .run(signal, async (context, flags) =>
      withKeyHolders(context, async (leader, others) => {
        const { made: id = "" } = await leader.client.membership.secretKeys({ step: "make" }, { signal });
        await share(leader, others, signal);
        // Every master must have the key before any encrypts with it.
        for (const { client } of [...others, leader])
          await client.membership.secretKeys({ step: "use", id }, { signal });
        return seal(context, leader, others, flags["forget"] === true);
      }),
    );
  leaf(secrets, "share", "Copy the leader's encryption keys to the other masters", "headpond secrets share").run(
    signal,
    async (context) =>
      withKeyHolders(context, async (leader, others) => {
        const [id] = leader.report.ids;
        if (id === undefined) throw new HeadpondError("not-found", "the leader has no keys: `headpond secrets rotate`");
        await share(leader, others, signal);
        for (const { client } of others) await client.membership.secretKeys({ step: "use", id }, { signal });
        return show(context, await reportsOf([leader, ...others], signal));
      }),
  );
  leaf(secrets, "seal", "Encrypt all secrets with the current key", "headpond secrets seal").run(
    signal,
    async (context) => withKeyHolders(context, (leader, others) => seal(context, leader, others, false)),
  );
}

function addList(secrets: Command, signal: AbortSignal): void {
  leaf(secrets, "ls", "Show each master's keys and which secrets are encrypted", "headpond secrets ls", {
    isDefault: true,
  }).run(signal, async (context) =>
    withKeyHolders(context, async (leader, others) => show(context, [leader, ...others])),
  );
}

/** Also checkpoints every master, so that later backups contain no earlier form of the secrets. */
async function seal(
  context: Context,
  leader: KeyHolder,
  others: readonly KeyHolder[],
  forgets: boolean,
): Promise<number> {
  const { signal, output } = context;
  const all = [leader, ...others];
  const { ids } = await leader.client.membership.secretKeys({ step: "seal" }, { signal });
  for (const { client } of all) await client.journalCheckpoint({ signal, timeoutMs: context.longTimeoutMs });
  const [id = ""] = ids;
  if (forgets) for (const { client } of all) await client.membership.secretKeys({ step: "forget", id }, { signal });
  const shown = await reportsOf(all, signal);
  const { sealed } = shown[0]?.report ?? leader.report;
  if (context.flags.json !== true) {
    output.line(`the secrets of ${sealed} mounts are encrypted with key ${id}, which all masters have`);
    output.line("keep a copy of secrets.key in a safe place, apart from backups: without it they are lost");
  }
  return show(context, shown);
}

function show(context: Context, holders: readonly Pick<KeyHolder, "id" | "isLeader" | "report">[]): number {
  const leader = holders.find(({ isLeader }) => isLeader)?.report;
  const { sealed = 0, sealedByOthers = 0, plain = 0, accessKeys = 0, accessKeysByOthers = 0 } = leader ?? {};
  const { hooks = 0, hooksByOthers = 0 } = leader ?? {};
  const masters = holders.map(({ id, report }) => ({ id, keys: report.ids, state: stateOf(report, leader) }));
  const access = { sealed: accessKeys - accessKeysByOthers, sealedByOthers: accessKeysByOthers };
  const webhooks = { sealed: hooks - hooksByOthers, sealedByOthers: hooksByOthers };
  context.output.result({ masters, mounts: { sealed, sealedByOthers, plain }, accessKeys: access, webhooks }, () => {
    context.output.table(masters, [
      { title: "MASTER", value: (row) => row.id },
      { title: "SEALS BY", value: (row) => row.keys[0] ?? "-" },
      { title: "ALSO OPENS", value: (row) => row.keys.slice(1).join(" ") },
      { title: "STATE", value: (row) => row.state },
    ]);
    context.output.line(`mounts with secrets: ${sealed} sealed, ${sealedByOthers} by an older key, ${plain} plain`);
    if (accessKeys > 0) {
      context.output.line(`access keys: ${access.sealed} sealed, ${access.sealedByOthers} by an older key`);
    }
    if (hooks > 0) {
      context.output.line(`webhooks: ${webhooks.sealed} sealed, ${webhooks.sealedByOthers} by an older key`);
    }
  });
  return masters.every(({ state }) => state === "ok" || state === "no key") ? 0 : 1;
}

/** `missing`: the master lacks the leader's key. `other`: it encrypts with a different key. */
function stateOf(
  { ids }: SecretKeysReport,
  leader: SecretKeysReport | undefined,
): "ok" | "no key" | "missing" | "other" {
  const wanted = leader?.ids[0];
  if (wanted === undefined) return ids.length === 0 ? "no key" : "other";
  if (ids[0] === wanted) return "ok";
  return ids.includes(wanted) ? "other" : "missing";
}

async function share(leader: KeyHolder, others: readonly KeyHolder[], signal: AbortSignal): Promise<void> {
  for (const { client, report } of others) {
    const { parcel = "" } = await leader.client.membership.secretKeys(
      { step: "share", to: report.address },
      { signal },
    );
    await client.membership.secretKeys({ step: "take", parcel }, { signal });
  }
}

function reportsOf(holders: readonly KeyHolder[], signal: AbortSignal): Promise<KeyHolder[]> {
  return Promise.all(
    holders.map(async (holder) => ({
      ...holder,
      report: await holder.client.membership.secretKeys({ step: "report" }, { signal }),
    })),
  );
}

/** Requires all masters, because one that missed a key change could not lead. */
async function withKeyHolders(
  context: Context,
  work: (leader: KeyHolder, others: readonly KeyHolder[]) => Promise<number>,
): Promise<number> {
  const { signal, timeoutMs } = context;
  const { masters } = await askMasters(context);
  const unreachable = masters.find(({ reachable }) => reachable === false);
  if (unreachable !== undefined) {
    throw new HeadpondError(
      "unavailable",
      `master ${unreachable.id} does not answer: start it, or remove it from the cluster`,
    );
  }
  const clients = masters.map(({ id, address, role }) => ({
    id,
    isLeader: role === "leader",
    client: context.connect({ masters: [address], follow: false, timeoutMs }),
  }));
  try {
    const holders = await Promise.all(
      clients.map(async (each) => ({
        ...each,
        report: await each.client.membership.secretKeys({ step: "report" }, { signal }),
      })),
    );
    const leader = holders.find(({ isLeader }) => isLeader);
    if (leader === undefined) throw new HeadpondError("unavailable", "no master leads now: try again in a moment");
    return await work(
      leader,
      holders.filter((holder) => holder !== leader),
    );
  } finally {
    await Promise.all(clients.map(({ client }) => client.close()));
  }
}
