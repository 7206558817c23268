import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import * as fc from "fast-check";
import type { ClusterStatus } from "../../base/cluster.ts";
import { checkCluster, worstFindings } from "../../base/status/checks.ts";
import { throughputChart } from "../../master/console/chart.ts";
import { address, html } from "../../master/console/html.ts";
import { testSeed } from "../seed.ts";
import { hostilePath, type Showcase, startShowcase, tokens, viewAddresses } from "./showcase.ts";

let show: Showcase;
let admin: string;
let ann: string;

before(async () => {
  show = await startShowcase();
  const signIn = async (token: string): Promise<string> =>
    (await post("sign-in", { token })).headers.get("set-cookie")?.split(";")[0] ?? "";
  [admin, ann] = [await signIn(tokens.admin), await signIn(tokens.ann)];
});
after(() => show.close());

const get = async (view: string, cookie = admin): Promise<string> =>
  (await fetch(`${show.url}/${view}`, { headers: { cookie } })).text();

function post(view: string, form: Record<string, string>, headers: Record<string, string> = {}): Promise<Response> {
  return fetch(`${show.url}/${view}`, { method: "POST", body: new URLSearchParams(form), headers, redirect: "manual" });
}

const unescaped = (text = ""): string =>
  text
    .replaceAll("&lt;", "<")
    .replaceAll("&gt;", ">")
    .replaceAll("&quot;", '"')
    .replaceAll("&#39;", "'")
    .replaceAll("&amp;", "&");

/** The command that an action's page shows, and the fields of its confirmation form. */
async function described(query: Record<string, string>, cookie = admin) {
  const page = await get(address("action", query), cookie);
  const form = /<form class="columns" method="post".*/s.exec(page)?.[0] ?? assert.fail(page);
  const fields = [...form.matchAll(/name="([^"]*)" value="([^"]*)"/g)].map(([, name, value]) => [
    name,
    unescaped(value),
  ]);
  return {
    command: unescaped(/<pre>(.*)<\/pre>/s.exec(page)?.[1]),
    form: Object.fromEntries(fields) as Record<string, string>,
  };
}

async function confirm(query: Record<string, string>): Promise<string> {
  const { command, form } = await described(query);
  const response = await post("action", form, { cookie: admin });
  assert.equal(response.status, query["name"] === "free" ? 200 : 303, await response.text());
  return command;
}

test("any text stays text in the template and in addresses", async () => {
  await fc.assert(
    fc.property(fc.string({ minLength: 1, unit: fc.constantFrom(...`<>&"'/%2F+#?= aé`) }), (text) => {
      const rendered = html`${[text]}`.text;
      assert.doesNotMatch(rendered, /[<>"']/);
      assert.equal(unescaped(rendered), text);
      assert.equal(new URL(address("model", { path: text }), "http://h/prefix/").searchParams.get("path"), text);
    }),
    { seed: testSeed(38) },
  );
});

test("every view answers, shows names as text, and has only relative addresses", async () => {
  for (const view of [...viewAddresses, address("model", { path: hostilePath })]) {
    const response = await fetch(`${show.url}/${view}`, { headers: { cookie: admin } });
    const page = await response.text();
    assert.equal(response.status, 200, `${view}: ${page.slice(-600)}`);
    assert.doesNotMatch(page, /<img|(href|src|action)="(\/[^/]|https?:)/, view);
  }
  assert.match(await get("models"), /&lt;img src=x.*2\/2 ready.*1\/1 ready/s);
  assert.match(await get("costs.csv"), /^period,model,version,from,to,bytes/);
});

test("a caller with a narrow grant sees only its own models, and is offered no change", async () => {
  await show.cluster.until("the loads are events", async () => (await get("events")).includes("w1"));
  for (const view of [
    ...viewAddresses.slice(0, 8),
    "search?q=e",
    "files?path=/models",
    "worker?id=w1",
    "model?path=/models/acme/chat/v2",
  ]) {
    const page = await get(view, ann);
    assert.doesNotMatch(page, /secret|cold|onerror/, view);
    assert.doesNotMatch(page, /name=(load|drain|free|pin|rollback|budget|sync)/, view);
  }
  assert.match(await get("models", ann), /2 models.*chat\/v1/s);
});

test("an action needs this origin, the session's form token and the command's permission", async () => {
  const { form } = await described({ name: "pin", path: "/models/acme/chat/v1" });
  const { form: anns } = await described({ name: "pin", path: "/models/acme/chat/v1" }, ann);
  const refused = [
    await post("action", form),
    await post("action", { ...form, formToken: "" }, { cookie: admin }),
    await post("action", anns, { cookie: admin }),
    await post("action", form, { cookie: admin, origin: "http://elsewhere.example" }),
    await post("action", anns, { cookie: ann }),
  ];
  assert.deepEqual(
    refused.map(({ status }) => status),
    [401, 403, 403, 403, 403],
  );
  assert.equal((await show.client.stat("/models/acme/chat/v1")).pinned, false);
  const behindProxy = { cookie: admin, origin: "https://console.example", "sec-fetch-site": "same-origin" };
  assert.equal((await post("action", form, behindProxy)).status, 303);
  assert.equal((await show.client.stat("/models/acme/chat/v1")).pinned, true);
  await show.cluster.until("both attempts are audited", async () => {
    const page = await get("events");
    return /admin.{0,80}pin.{0,40}chat\/v1/s.test(page) && /ann.{0,80}pin.{0,40}chat\/v1/s.test(page);
  });
});

test("a load onto one worker is a prefetch, like the command that its page shows", async () => {
  const { form } = await described({ name: "load", path: "/models/acme/chat/v1", to: "worker=w2" });
  const location = (await post("action", form, { cookie: admin })).headers.get("location") ?? "";
  const job = (await show.client.jobs()).find(({ id }) => location.endsWith(`=${id}`));
  assert.deepEqual([job?.to, job?.isStart], ["worker=w2", undefined]);
});

test("a form that is sent twice starts one load, and rolls back one step", async () => {
  const { command, form } = await described({ name: "load", path: "/models/acme/cold", to: "worker=w1|w2" });
  assert.equal(command, "headpond load /models/acme/cold --to 'worker=w1|w2'");
  const [first, second] = [
    await post("action", form, { cookie: admin }),
    await post("action", form, { cookie: admin }),
  ];
  assert.match(first.headers.get("location") ?? "", /^\.\/load\?id=\d+$/);
  assert.equal(second.headers.get("location"), first.headers.get("location"));

  const back = (await described({ name: "rollback", alias: "/models/acme/chat@prod" })).form;
  await post("action", back, { cookie: admin });
  await show.cluster.until(
    "the alias has switched",
    async () => (await show.client.aliases.list())[0]?.target.path === "/models/acme/chat/v1",
  );
  assert.notEqual((await post("action", back, { cookie: admin })).status, 303);
});

test("actions do what their commands do", async () => {
  const { client, cluster } = show;
  await confirm({ name: "budget", budget: "all", limit: "$2,000" });
  assert.deepEqual(
    (await client.egress.budgets()).map(({ limit, hard }) => [limit, hard]),
    [[2000e6, true]],
  );
  assert.equal(await confirm({ name: "drain", worker: "w3" }), "headpond cluster drain w3");
  assert.equal((await client.cluster()).workers[2]?.state, "draining");
  await confirm({ name: "undrain", worker: "w3" });
  assert.equal((await client.cluster()).workers[2]?.state, "live");
  await confirm({ name: "alias", alias: "/models/acme/chat@canary", target: "/models/acme/chat/v2" });
  assert.equal((await client.aliases.list()).length, 2);
  assert.equal(
    await confirm({ name: "free", path: hostilePath }),
    String.raw`headpond free '/models/acme/<img src=x onerror="document.title='\''owned'\''">'`,
  );
  await cluster.until("it is freed", async () =>
    (await get(address("model", { path: hostilePath }))).includes("0 of 3"),
  );
  assert.match(await get("action?name=budget&budget=all&limit=500"), /dollars or bytes/);
});

test("signing in continues at the requested view, and never at another site", async () => {
  assert.match(await get("load?id=1", ""), /name="next" value="load\?id=1"/);
  const locations = [];
  for (const next of ["load?id=1", "/elsewhere.example", "https://elsewhere.example"]) {
    locations.push((await post("sign-in", { token: tokens.ann, next })).headers.get("location"));
  }
  assert.deepEqual(locations, ["./load?id=1", "./", "./"]);
});

test("problems come worst first, and masters at different entries do not count as diverged", () => {
  const master = (id: string, digestIndex: number) => ({ id, role: "standby", voter: true, digest: id, digestIndex });
  const cluster = {
    leader: "m1",
    journal: "raft",
    masters: [master("m1", 1), master("m2", 2), master("m3", 3)],
    workers: [{ id: "w1", state: "lost", problems: [], lastSeenMs: 5 }],
    warnings: ["open ports"],
  } as unknown as ClusterStatus;
  const messages = (status: ClusterStatus) =>
    worstFindings(checkCluster({ cluster: status, nowMs: 0 })).map(({ message }) => message);
  assert.deepEqual(messages(cluster), ["lost: w1", "open ports"]);
  const workers = Array.from({ length: 200 }, () => cluster.workers).flat();
  assert.deepEqual(messages({ ...cluster, workers }), ["lost: w1, w1, w1, w1, w1 and 195 more", "open ports"]);
});

test("lists are sorted and narrowed by their address, and their links keep the other choices", async () => {
  const workersIn = async (view: string): Promise<string> =>
    Array.from((await get(view)).matchAll(/worker\?id=(w\d)"/g), ([, id]) => id).join();
  const views = ["sort=worker", "sort=-worker", "sort=-location&q=aws", "sort=nothing", "state=lost"];
  assert.deepEqual(await Promise.all(views.map((query) => workersIn(`workers?${query}`))), [
    ...["w1,w2,w3", "w3,w2,w1", "w2,w1", "w1,w2,w3", ""],
  ]);
  const page = await get("workers?q=aws&sort=worker&state=lost&page=2");
  assert.match(page, /href="\.\/workers\?q=aws&amp;sort=worker&amp;state=live"[^>]*>.*?live <b>2</);
  assert.match(await get("workers?sort=worker"), /aria-sort="ascending"><a href="\.\/workers\?sort=-worker"/);
});

test("the chart has round clock times, and the values of each moment", () => {
  const nowMs = Date.parse("2026-03-01T14:07:30Z");
  const samples = Array.from({ length: 1800 }, (_, i) => ({
    timeMs: nowMs - 2000 * (1799 - i),
    originRate: i === 900 ? 2048 : 0,
    peerRate: 0,
  }));
  const { text } = throughputChart(samples, nowMs);
  assert.deepEqual(text.match(/(?<=>)\d\d:\d\d(?=<)/g), ["14:00", "13:45", "13:30", "13:15"]);
  assert.match(text, /13:37:32 UTC: 0 B\/s from peers, 2 KiB\/s from origins/);
});
