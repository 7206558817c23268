/**
 * `secrets ls|rotate|share|seal`: the keys by which masters seal the secrets of mounts (docs/security.md). The commands ask one master after the other for its step. They hold
 * nothing that is not in the masters, keys pass through them packed, and whatever broke off in the middle goes on when it is run again.
 */

import type { Command } from "commander";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { SecretKeysReport } from "../../rpc/master-service.ts";
import { askMasters } from "../core/ask-masters.ts";
import { action, type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";

type Keeper = {
  readonly id: string;
  readonly isLeader: boolean;
  readonly client: HeadpondClient;
  readonly report: SecretKeysReport;
};

export function addSecrets({ program, signal }: Commands): void {
  const secrets = program.command("secrets").description("how masters keep the secrets of under stores");
  addList(secrets, signal);
  leaf(
    secrets,
    "rotate",
    "a new key for all masters, and all secrets of mounts sealed by it; nothing is stopped",
    "headpond secrets rotate",
  )
    .option("--forget", "forget the older keys: nobody opens the secrets in older backups any more")
    .action(
      action(signal, async (context, flags) =>
        withKeepers(context, async (leader, others) => {
          const { made: id = "" } = await leader.client.membership.secretKeys({ step: "make" }, { signal });
          await share(leader, others, signal);
          // All know it before the first one seals by it.
          for (const { client } of [...others, leader])
            await client.membership.secretKeys({ step: "use", id }, { signal });
          return seal(context, leader, others, flags["forget"] === true);
        }),
      ),
    );
  leaf(secrets, "share", "give the leader's keys to the masters that lack them", "headpond secrets share").action(
    action(signal, async (context) =>
      withKeepers(context, async (leader, others) => {
        const [id] = leader.report.ids;
        if (id === undefined) throw new HeadpondError("not-found", "the leader has no keys: `headpond secrets rotate`");
        await share(leader, others, signal);
        for (const { client } of others) await client.membership.secretKeys({ step: "use", id }, { signal });
        return show(context, await reportsOf([leader, ...others], signal));
      }),
    ),
  );
  leaf(secrets, "seal", "seal all secrets of mounts by the key that the masters have", "headpond secrets seal").action(
    action(signal, async (context) => withKeepers(context, (leader, others) => seal(context, leader, others, false))),
  );
}

function addList(secrets: Command, signal: AbortSignal): void {
  leaf(secrets, "ls", "which master has which keys, and what is sealed", "headpond secrets ls", {
    isDefault: true,
  }).action(
    action(signal, async (context) =>
      withKeepers(context, async (leader, others) => show(context, [leader, ...others])),
    ),
  );
}

/** Also makes a checkpoint everywhere: a backup then holds nothing of what the secrets were before. */
async function seal(context: Context, leader: Keeper, others: readonly Keeper[], forgets: boolean): Promise<number> {
  const { signal, output } = context;
  const all = [leader, ...others];
  const { ids } = await leader.client.membership.secretKeys({ step: "seal" }, { signal });
  for (const { client } of all) await client.journalCheckpoint({ signal, timeoutMs: context.longTimeoutMs });
  const [id = ""] = ids;
  if (forgets) for (const { client } of all) await client.membership.secretKeys({ step: "forget", id }, { signal });
  const shown = await reportsOf(all, signal);
  const { sealed } = shown[0]?.report ?? leader.report;
  if (context.flags.json !== true) {
    output.line(`the secrets of ${sealed} mounts are sealed by the key ${id}, which all masters have`);
    output.line("keep a copy of secrets.key in a safe place, apart from backups: without it they are lost");
  }
  return show(context, shown);
}

function show(context: Context, keepers: readonly Pick<Keeper, "id" | "isLeader" | "report">[]): number {
  const leader = keepers.find(({ isLeader }) => isLeader)?.report;
  const { sealed = 0, sealedByOthers = 0, plain = 0, accessKeys = 0, accessKeysByOthers = 0 } = leader ?? {};
  const { hooks = 0, hooksByOthers = 0 } = leader ?? {};
  const masters = keepers.map(({ id, report }) => ({ id, keys: report.ids, state: stateOf(report, leader) }));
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

/** `other`: it could not open what the leader seals, or seals by another key. */
function stateOf(
  { ids }: SecretKeysReport,
  leader: SecretKeysReport | undefined,
): "ok" | "no key" | "missing" | "other" {
  const wanted = leader?.ids[0];
  if (wanted === undefined) return ids.length === 0 ? "no key" : "other";
  if (ids[0] === wanted) return "ok";
  return ids.includes(wanted) ? "other" : "missing";
}

async function share(leader: Keeper, others: readonly Keeper[], signal: AbortSignal): Promise<void> {
  for (const { client, report } of others) {
    const { parcel = "" } = await leader.client.membership.secretKeys(
      { step: "share", to: report.address },
      { signal },
    );
    await client.membership.secretKeys({ step: "take", parcel }, { signal });
  }
}

function reportsOf(keepers: readonly Keeper[], signal: AbortSignal): Promise<Keeper[]> {
  return Promise.all(
    keepers.map(async (keeper) => ({
      ...keeper,
      report: await keeper.client.membership.secretKeys({ step: "report" }, { signal }),
    })),
  );
}

/** All masters have to answer: one that slept through a change of keys could not lead. */
async function withKeepers(
  context: Context,
  work: (leader: Keeper, others: readonly Keeper[]) => Promise<number>,
): Promise<number> {
  const { signal, timeoutMs } = context;
  const { masters } = await askMasters(context);
  const away = masters.find(({ reachable }) => reachable === false);
  if (away !== undefined) {
    throw new HeadpondError(
      "unavailable",
      `master ${away.id} does not answer: start it, or remove it from the cluster`,
    );
  }
  const clients = masters.map(({ id, address, role }) => ({
    id,
    isLeader: role === "leader",
    client: context.connect({ masters: [address], follow: false, timeoutMs }),
  }));
  try {
    const keepers = await Promise.all(
      clients.map(async (each) => ({
        ...each,
        report: await each.client.membership.secretKeys({ step: "report" }, { signal }).catch((error: unknown) => {
          if (!isHeadpondError(error, "unsupported")) throw error;
          throw new HeadpondError("unsupported", `master ${each.id} is too old to seal secrets: update it first`);
        }),
      })),
    );
    const leader = keepers.find(({ isLeader }) => isLeader);
    if (leader === undefined) throw new HeadpondError("unavailable", "no master leads now: try again in a moment");
    return await work(
      leader,
      keepers.filter((keeper) => keeper !== leader),
    );
  } finally {
    await Promise.all(clients.map(({ client }) => client.close()));
  }
}
