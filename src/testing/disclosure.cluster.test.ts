/**
 * Walks every RPC method and HTTP route as a caller that administers `/models/own` and nothing else. No response may
 * name anything else, and none may differ between a hidden path and a missing one. Requests are derived from the
 * schemas, so a new method is covered without a change here.
 */

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { formatAddress } from "../base/address.ts";
import { digestHex } from "../io/hash/hash.ts";
import type { RpcClient } from "../rpc/client.ts";
import { masterService } from "../rpc/master-service.ts";
import type { AnyMethod, RequestOf } from "../rpc/method.ts";
import { Descriptors } from "../worker/masters/descriptors.ts";
import { FakeWorker, nodeToken } from "./fixtures/master.ts";
import { outcomeOf, sampleRequest } from "./fixtures/sample-requests.ts";
import { type MemoryGateways, startMemoryGateways } from "./memory/gateways.ts";

const { methods } = masterService;
/** Part of every name that the caller may not learn. */
const secret = "merger";
/** Names nothing, and is no word of any response. */
const missingName = "nosuch";
const token = "hp_ann_ann";
let gateways: MemoryGateways;
let root: RpcClient;
let ann: RpcClient;
let troubled: FakeWorker;
let hiddenId: string;

const ownPaths = [
  "/",
  "/models",
  "/models/own",
  "/models/own/v1",
  "/models/own/v1/model.safetensors",
  "/models/own/v1@prod",
  "/models/own/leak@prod",
  "/models/own/leak@prod/none",
];
/** Each exists with `NAME` replaced by the secret, and is missing with any other name. */
const hiddenPaths = [
  "/NAME",
  "/models/NAME",
  "/models/NAME/v1",
  "/models/NAME/v1/model.safetensors",
  "/models/NAME/v1/model.safetensors/a@b",
  "/models/NAME@prod",
  "/models/NAME@prod/model.safetensors",
];

before(async () => {
  gateways = await startMemoryGateways({ workers: [{}], mounts: ["/models", `/${secret}`], token: nodeToken });
  const { cluster } = gateways;
  const { master } = cluster;
  const { client } = master;
  // The same content, so that both files are cached under the hidden file's id.
  for (const name of [secret, "own"]) {
    cluster.put(`/models/${name}/v1/model.safetensors`, "weights", { sha256: true });
    cluster.put(`/models/${name}/v1/config.json`, `{"of":${name.length}}`);
    await (await gateways.client.load(`/models/${name}/v1`, { to: "all" })).done();
  }
  cluster.put(`/${secret}/a.bin`, "bytes");
  await (await gateways.client.load(`/${secret}`, { to: "all" })).done();
  hiddenId = (await client.call(methods.open, { path: `/models/${secret}/v1/config.json` })).file.id;
  for (const [path, target] of [
    [`/models/${secret}@prod`, `/models/${secret}/v1`],
    ["/models/own/leak@prod", `/models/${secret}/v1`],
    ["/models/own/v1@prod", `/models/${secret}/v1`],
    ["/models/own/v1@prod", "/models/own/v1"],
  ] as const) {
    await client.call(methods.setAlias, { path, target, check: false });
  }
  await client.call(methods.setAttributes, { path: "/models", set: { plan: secret } });
  await client.call(methods.setPolicy, {
    ...(requestFor(methods.setPolicy, `/models/${secret}`) as RequestOf<typeof methods.setPolicy>),
    name: "x",
  });
  await client.call(methods.setEgressBudget, {
    ...(requestFor(methods.setEgressBudget, `/${secret}`) as RequestOf<typeof methods.setEgressBudget>),
    name: secret,
    from: "*",
    to: "*",
  });
  troubled = await FakeWorker.attach(master, { id: "troubled" });
  const node = master.connect(nodeToken);
  await node.call(methods.heartbeat, {
    ...{ workerId: troubled.id, incarnation: troubled.incarnation, usedBytes: 0, capacityBytes: 1 },
    ...{ originBytes: 0, originRate: 0, peerRate: 0, problems: [`damaged block of /models/${secret}/v1`] },
  });
  await node.close();
  await client.call(methods.changeAccess, {
    isOn: true,
    addCredentials: ["root", "ann"].map((name) => ({ id: name, name, hash: digestHex("sha256", name) })),
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "ann", right: "admin", path: "/models/own" },
      { to: `group:${secret}`, right: "read", path: `/${secret}` },
    ],
  });
  [root, ann] = [master.connect("hp_root_root"), master.connect(token)];
  await cluster.until("the worker enforces access control", () => cluster.workers[0]?.worker.access.isOn === true);
});
after(async () => {
  await Promise.all([root.close(), ann.close(), troubled.close()]);
  await gateways.close();
});

const requestFor = (method: AnyMethod, path: string): unknown => sampleRequest(method, path, hiddenId);

async function get(url: string, bearer?: string): Promise<string> {
  const response = await fetch(url, { headers: bearer === undefined ? {} : { authorization: `Bearer ${bearer}` } });
  if (response.headers.get("content-type") !== "text/event-stream")
    return `${response.status} ${await response.text()}`;
  await response.body?.cancel();
  return String(response.status);
}

const consoleViews = "models model loads load workers mounts files costs costs.csv events masters action".split(" ");

/** Every GET route of the master, the worker and the gateways, for one path. */
async function urlsFor(path: string): Promise<string[]> {
  const { cluster, files, hub, s3 } = gateways;
  const { paths } = (await (await fetch(`${cluster.master.http}/api/v1/openapi.json`)).json()) as {
    paths: Record<string, { get?: object }>;
  };
  const routes = Object.keys(paths).filter((route) => paths[route]?.get !== undefined);
  assert.ok(routes.includes("/api/v1/events"));
  const pages = ["/healthz", "/readyz", "/metrics"];
  const repository = path.replace("/models/", "");
  return [
    ...["/", ...pages, ...routes].map((route) => `${cluster.master.http}${route}?path=${path}&by=mount,store,model`),
    ...consoleViews.map((view) => `${cluster.master.http}/${view}?path=${path}&id=1&name=load`),
    ...[...pages, "/v1/status"].map((route) => `${workerHttp()}${route}`),
    `${files}${path}`,
    `${s3}${path}`,
    `${hub}/api/models/${repository}`,
    `${hub}/api/models/${repository}/tree/prod`,
    `${hub}/${repository}/resolve/main/model.safetensors`,
  ];
}

function workerHttp(): string {
  return `http://${formatAddress(gateways.cluster.workers[0]?.worker.httpAddress ?? { host: "", port: 0 })}`;
}

test("a caller that may read everything sees the names that the other tests look for", async () => {
  for (const method of [
    methods.clusterStatus,
    methods.mounts,
    methods.jobs,
    methods.models,
    methods.aliases,
    methods.policies,
    methods.egressBudgets,
    methods.stat,
  ]) {
    assert.match(
      await outcomeOf(root, method, requestFor(method, method === methods.stat ? "/models" : "/")),
      /merger/,
      method.name,
    );
  }
  assert.match(await get(`${gateways.cluster.master.http}/metrics`, "hp_root_root"), /merger/);
  for (const address of [gateways.cluster.master.http, workerHttp()]) {
    assert.match(await get(`${address}/metrics`), /^200 .*="hidden"/s);
  }
});

/** Routes that ignore the path report changing numbers, S3 errors have a request id, and a chart moves with the time. */
function steady(text: string): string {
  if (text.startsWith("200 ") && !text.includes("NAME")) return "200";
  return text.replace(/<RequestId>.*/s, "").replaceAll(/<svg.*?<\/svg>/gs, "");
}

test("no HTTP route names a hidden path, or tells it from a missing one", async () => {
  for (const bearer of [token, undefined]) {
    for (const path of ownPaths) {
      for (const url of await urlsFor(path)) assert.doesNotMatch(await get(url, bearer), /merger/, url);
    }
    for (const pattern of hiddenPaths) {
      for (const url of (await urlsFor(pattern)).filter((each) => each.includes("NAME"))) {
        const answerFor = async (name: string): Promise<string> =>
          steady((await get(url.replace("NAME", name), bearer)).replaceAll(name, "NAME"));
        let [hidden, missing] = ["", "?"];
        // A clock may tick between the two requests. A disclosure would show every time.
        for (let attempt = 0; attempt < 5 && hidden !== missing; attempt++) {
          [hidden, missing] = await Promise.all([answerFor(secret), answerFor(missingName)]);
        }
        assert.equal(hidden, missing, url);
      }
    }
  }
});

test("the data port does not name the hidden file that has the same content as a readable one", async (context) => {
  const { file, ticket = "" } = await ann.call(methods.open, { path: "/models/own/v1/model.safetensors" });
  const url = `http://${gateways.cluster.workers[0]?.wire.address}/v1/files/${file.id}`;
  // A worker that has all of a content may know it only by another path.
  const path = `/models/${secret}/v1/model.safetensors`;
  context.mock.method(Descriptors.prototype, "findForReader", async () => ({ ...file, path }));
  for (const headers of [{ range: "bytes=999-" }, { "if-match": '"other"' }]) {
    const response = await fetch(url, { headers: { ...headers, "x-headpond-ticket": ticket } });
    assert.match(await response.text(), /"\(hidden path\)/);
  }
});

test("no RPC method tells a hidden path from a missing one", async () => {
  for (const method of Object.values<AnyMethod>(methods)) {
    for (const pattern of hiddenPaths) {
      if (!JSON.stringify(requestFor(method, pattern)).includes("NAME")) continue;
      const outcomes: string[] = [];
      for (const name of [secret, missingName]) {
        outcomes.push(
          (await outcomeOf(ann, method, requestFor(method, pattern.replace("NAME", name)))).replaceAll(name, "NAME"),
        );
      }
      assert.equal(outcomes[0], outcomes[1], `${method.name} ${pattern}`);
    }
  }
});

test("no RPC method names a hidden path or the store behind a mount", async () => {
  // Methods that remove things come last, so that the others have something to report.
  const isLast = ({ name }: AnyMethod): number => Number(/^(remove|rename|ttl|create|.*Write)/.test(name));
  for (const method of Object.values<AnyMethod>(methods).sort((a, b) => isLast(a) - isLast(b))) {
    for (const client of [ann, gateways.cluster.master.client]) {
      for (const path of ownPaths) {
        const outcome = await outcomeOf(client, method, requestFor(method, path));
        assert.doesNotMatch(outcome, /merger|memory:\/\/models/, `${method.name} ${path}`);
      }
    }
  }
});
