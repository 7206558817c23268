/** `kubernetes prepare`: the chart's hook, which checks a release and prepares the masters before Helm changes anything. */

import { tmpdir } from "node:os";
import { parse } from "yaml";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { JournalLocation } from "../../kubernetes/release-changes.ts";
import type { BackupLocation } from "../../server/backup-store.ts";
import type { RestoreRequest } from "../../server/restore-request.ts";
import { type Commands, leaf } from "../core/command.ts";
import { readConfigFile } from "../core/config-file.ts";
import type { Context } from "../core/context.ts";
import { parsePairs } from "../fs/change.ts";
import { parseCount } from "../fs/list.ts";
import { kubernetesGroup } from "./group.ts";

/** How long after its request a restore may begin. */
const restoreWithinMs = 3_600_000;

export function addKubernetesPrepare({ program, signal }: Commands): void {
  leaf(
    kubernetesGroup(program),
    "prepare",
    "Check a release's settings, and prepare the masters for it",
    "headpond kubernetes prepare headpond-master --replicas 3 --check master=/etc/headpond/headpond.yaml",
    {
      details:
        "Runs before a Helm upgrade or rollback. With fewer replicas than the StatefulSet has, it removes the other masters from the cluster and deletes their claims. With a new --restore id, it stops all masters, which then restore when they start. If no master works, it has all replaced at once.",
    },
  )
    .argument("<name>", "Name of the masters' StatefulSet")
    .requiredOption("--replicas <n>", "Number of masters in the release")
    .option("--check <role=file...>", "File to validate: master=FILE, worker=FILE or declared=FILE")
    .option("--revision <hash>", "Hash of the masters' new pod template: refuse a restart that would cost the majority")
    .option("--allow-downtime", "With --revision: accept such a restart")
    .option("--storage-class <name>", "With --revision: the class of the masters' claims in the release")
    .option("--held-at <tag>", "Image tag at which the masters are held: refuse a new restore")
    .option("--restore <id>", "Restore the cluster, unless this id has been used before")
    .option("--from <source>", "With --restore: latest, the name of a backup, or the name of a master's pod", "latest")
    .option("--backups <uri>", "Location of the backups")
    .option("--option <key=value...>", "Option of that location, as for a mount")
    .run(signal, async (context, flags, name: string) => {
      const list = (flag: string): readonly string[] => (flags[flag] as readonly string[] | undefined) ?? [];
      const replicas = parseCount(String(flags["replicas"]), "--replicas");
      const files = parsePairs(list("check"), "master=FILE or worker=FILE");
      await checkSettings(files);
      const api = (await import("../../kubernetes/api.ts")).connectToKubernetes();
      const { masterSet } = await import("../../kubernetes/master-set.ts");
      const { configMapStore } = await import("../../kubernetes/object-stores.ts");
      const changes = await import("../../kubernetes/release-changes.ts");
      const note = (text: string): void => context.output.note(text);
      const parts = { name, set: masterSet(api, name), clock: context.clock, signal: context.signal, note };
      const id = flags["restore"] as string | undefined;
      const uri = flags["backups"] as string | undefined;
      const location = uri === undefined ? undefined : { uri, options: parsePairs(list("option")) };
      const journal = journalOf(files["master"] === undefined ? {} : readConfigFile(files["master"])?.content);
      const template = await parts.set.template();
      const present = template && journalOf(parse(template.config ?? "{}"));
      const isShared = journal.type === "zookeeper";
      const prepare = async () => {
        if (flags["heldAt"] !== undefined) {
          const remedy = "remove masters.imageTag, or put back the earlier restore.id";
          throw new HeadpondError(
            "invalid",
            `the new restore ${id} needs masters of the chart's own release: ${remedy}`,
          );
        }
        if (present !== undefined) changes.checkJournalChange(present, journal, true);
        // The masters of a ZooKeeper journal have no disks to restore from.
        const survivors = isShared ? 0 : replicas;
        return planRestore(context, { id: id ?? "", from: String(flags["from"]), name, replicas: survivors, location });
      };
      const configMaps = configMapStore(api);
      const isRestoring = id !== undefined && (await changes.requestRestore(id, prepare, configMaps, parts));
      if (!isRestoring) {
        const revision = flags["revision"] as string | undefined;
        const allowsDowntime = flags["allowDowntime"] === true;
        const storageClass = flags["storageClass"] as string | undefined;
        const hasRun = await changes.hasEverRun(configMaps, parts);
        if (hasRun && present !== undefined) changes.checkJournalChange(present, journal, false);
        if (revision !== undefined && !allowsDowntime) await changes.requireSpareMaster(revision, parts, isShared);
        const shrink = isShared ? changes.shrinkSharedMasters : changes.shrinkMasters;
        if (hasRun) await shrink(replicas, () => context.client().membership, parts);
        if (revision !== undefined)
          await changes.replaceStuckMasters({ revision, storageClass, allowsDowntime }, parts);
      }
      context.output.message({ isRestoring }, isRestoring ? "the masters will restore" : "the release can be applied");
    });
}

/** `file` is a parsed configuration file of the chart. */
function journalOf(file: unknown): JournalLocation {
  type Section = { readonly type?: string; readonly zookeeper?: { readonly store?: string; readonly root?: string } };
  const { type, zookeeper: { store = "", root = "" } = {} } =
    (file as { journal?: Section } | undefined)?.journal ?? {};
  return type === "zookeeper" ? { type, store, root } : { type: "raft" };
}

async function checkSettings(files: Readonly<Record<string, string>>): Promise<void> {
  const { loadRoleConfig } = await import("../core/role-config.ts");
  for (const [role, path] of Object.entries(files)) {
    if (role === "declared") {
      const { DeclaredFile } = await import("../../server/declared-file.ts");
      new DeclaredFile(path).read();
      continue;
    }
    if (role !== "master" && role !== "worker")
      throw new HeadpondError("invalid", `--check ${role}=…: write master=FILE, worker=FILE or declared=FILE`);
    try {
      loadRoleConfig({ file: readConfigFile(path)?.content, environment: process.env }, role);
    } catch (error) {
      const { message } = toHeadpondError(error);
      throw new HeadpondError(
        "invalid",
        `no ${role} could start, so nothing was changed. Correct the value config: ${message}`,
      );
    }
  }
}

type Wanted = {
  readonly id: string;
  readonly from: string;
  readonly name: string;
  /** The masters that have disks. */
  readonly replicas: number;
  readonly location: BackupLocation | undefined;
};

/** Reads the whole backup, so that a damaged one is found while the masters still run. */
async function planRestore(context: Context, wanted: Wanted): Promise<() => RestoreRequest> {
  const { id, from, name, replicas, location } = wanted;
  const { restoreIdPattern } = await import("../../server/restore-request.ts");
  if (!restoreIdPattern.test(id))
    throw new HeadpondError("invalid", `${JSON.stringify(id)} cannot be a restore's id: use letters, digits, . _ -`);
  const request = (fields: Pick<RestoreRequest, "seat" | "backup">) => (): RestoreRequest => ({
    id,
    ...fields,
    untilMs: context.clock.wallMs() + restoreWithinMs,
  });
  if (Array.from({ length: replicas }, (_, i) => `${name}-${i}`).includes(from)) return request({ seat: from });
  if (location === undefined) {
    const orSurvivor = replicas === 0 ? "" : `, or name the pod of a master whose disk has survived, such as ${name}-0`;
    const remedy = `set backup.uri${orSurvivor}`;
    throw new HeadpondError("invalid", `there is no backup to restore ${JSON.stringify(from)} from: ${remedy}`);
  }
  const { BackupStore } = await import("../../server/backup-store.ts");
  await using store = await BackupStore.open(location, context.signal);
  return await store.withBackup(from, tmpdir(), async (source, found) => {
    for await (const _ of source.entries());
    context.output.note(`the backup ${found} of cluster ${source.clusterId} is complete`);
    return request({ seat: `${name}-0`, backup: { ...location, name: found } });
  });
}
