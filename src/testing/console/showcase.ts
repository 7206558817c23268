/** A cluster in this process with something to show in every view of the console. */

import { parseBudgetLimit } from "../../base/egress/budget.ts";
import type { Path } from "../../base/path.ts";
import { connect } from "../../client/connect.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { masterService } from "../../rpc/master-service.ts";
import { MemoryCluster } from "../memory/cluster.ts";

const { methods } = masterService;

export const hostileName = `<img src=x onerror="document.title='owned'">`;
export const hostilePath = `/models/acme/${hostileName}`;
/** `admin` may do everything, and `ann` may read `/models/acme/chat`. */
export const tokens = { admin: "hp_admin_secret", ann: "hp_ann_secret" };

export type Showcase = Awaited<ReturnType<typeof startShowcase>>;

export async function startShowcase() {
  const places = ["aws/us-east-1/a/h1", "aws/us-east-1/a/h2", "gcp/us-east4/a/h3"];
  const cluster = await MemoryCluster.start({ workers: places.map((place) => ({ place })) });
  for (const model of ["acme/chat/v1", "acme/chat/v2", "acme/cold", "lab/secret", `acme/${hostileName}`]) {
    cluster.put(`/models/${model}/model.safetensors`, `weights of ${model}`);
    cluster.put(`/models/${model}/config.json`, "{}");
  }
  const call = cluster.master.client.call.bind(cluster.master.client);
  const client = connect({ masters: cluster.masters, token: tokens.admin });
  const credential = (id: string) => ({ id, name: id, hash: digestHex("sha256", "secret") });
  await call(methods.changeAccess, {
    isOn: true,
    addCredentials: [credential("admin"), credential("ann")],
    grant: [
      { to: "admin", right: "admin", path: "/" as Path },
      { to: "ann", right: "read", path: "/models/acme/chat" as Path },
    ],
  });
  for await (const _ of client.sync("/models", { recursive: true }));
  for (const path of ["/models/acme/chat", "/models/lab/secret", hostilePath]) await (await client.load(path)).done();
  for (const version of ["v1", "v2"])
    await client.aliases.set("/models/acme/chat@prod", `/models/acme/chat/${version}`, { check: false });
  const budget = {
    name: "all",
    path: "/" as Path,
    from: "*",
    to: "*",
    per: "month",
    hard: true,
    readers: "continue",
  } as const;
  await client.egress.setBudget({ ...budget, ...parseBudgetLimit("$100") });
  const close = async (): Promise<void> => {
    await client.close();
    await cluster.close();
  };
  return { cluster, client, url: cluster.master.http, close };
}

/** The address of every view, relative to the console. */
export const viewAddresses = [
  ...["", "models", "pods", "loads", "workers", "mounts", "costs", "events", "masters", "search?q=acme"],
  ...["model?path=/models/acme/chat/v2", "load?id=1", "waits", "worker?id=w1", "files?path=/models/acme"],
  "workers?sort=-cache&state=live",
  "action?name=load&path=/models/acme/cold",
];
