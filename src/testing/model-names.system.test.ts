/** One table of model names, run through every interface of one cluster. All must give the same commit or error. */

import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { basename, join } from "node:path";
import { test } from "node:test";
import { status } from "@grpc/grpc-js";
import { type ErrorCode, type ErrorDocument, errorTable, toHeadpondError } from "../base/errors.ts";
import { snapshotOf } from "../base/models/hub-layout.ts";
import { splitQuantization } from "../base/models/name.ts";
import type { PolicyPlan } from "../base/models/policies.ts";
import { whyNoFuse } from "./fuse/mount-namespace.ts";
import { MountStage } from "./fuse/mount-stage.ts";
import { type FakeHub, startFakeHub } from "./hub/fake-hub.ts";
import { CsiNode } from "./kubernetes/csi-node.ts";
import type { CliResult } from "./processes/cluster.ts";

/** A commit, with the weights that an interface offers if it can tell; or an error. */
type Outcome =
  | { readonly commit: string; readonly weights?: readonly string[] }
  | { readonly code: string; readonly message?: string };

type Row = { readonly name: string } & (
  | { readonly commit: string; readonly weights?: readonly string[] }
  | { readonly code: ErrorCode; readonly message?: RegExp }
);

const cachedCommit = "c".repeat(40);
const recordedCommit = "d".repeat(40);

/** Stores the models, and returns the table. */
async function tableOf({ origin, client }: MountStage, hub: FakeHub): Promise<readonly Row[]> {
  const put = (path: string, text: string): void => origin.put(path, Buffer.from(text));
  const putModel = async (directory: string): Promise<string> => {
    put(`${directory}/model.onnx`, directory);
    return (await client.revision(`/models/${directory}`)).commit;
  };
  const tagged = hub.addCommit("org/hub", { "model.onnx": "tagged" });
  hub.addTag("org/hub", "v1.0", tagged);
  const branch = hub.addCommit("org/hub", { "model.onnx": "branch" }, { branch: "dev" });
  const main = hub.addCommit("org/hub", { "model.onnx": "main" });
  const gguf = hub.addCommit("org/gguf", { "model-Q4_K_M.gguf": "4", "model-Q8_0.gguf": "8" });
  // The cluster's directory takes this name.
  hub.addTag("acme/chat", "v9", hub.addCommit("acme/chat", { "model.onnx": "another chat" }));

  const [first, second] = [await putModel("acme/chat/v1"), await putModel("acme/chat/v2")];
  await client.aliases.set("/models/acme/chat@prod", "/models/acme/chat/v2");
  const attributed = await putModel("acme/tiny");
  await client.setAttributes("/models/acme/tiny", { set: { "revision.v1": attributed } });
  await putModel(`models--cache--only/snapshots/${cachedCommit}`);
  put("models--cache--only/refs/main", cachedCommit);
  await putModel("acme/dl");
  put("acme/dl/.cache/huggingface/download/model.onnx.metadata", `${recordedCommit}\netag\n${Date.now() / 1000}\n`);
  return [
    { name: "org/hub", commit: main },
    { name: "org/hub@v1.0", commit: tagged },
    { name: "hf://org/hub@dev", commit: branch },
    { name: `HF://org/hub@${tagged.toUpperCase()}`, commit: tagged },
    { name: "org/gguf:q4_k_m", commit: gguf, weights: ["model-Q4_K_M.gguf"] },
    { name: "acme/chat@v1", commit: first },
    { name: "acme/chat@prod", commit: second },
    { name: "acme/tiny@v1", commit: attributed },
    { name: "cache/only", commit: cachedCommit },
    { name: `acme/dl@${recordedCommit}`, commit: recordedCommit },
    { name: "Acme/Tiny@v1", code: "not-found" },
    { name: "acme/chat@v9", code: "not-found", message: /Revision not found: v9 of acme\/chat/ },
    { name: "org/hub@v9", code: "not-found", message: /Revision not found: v9 of org\/hub/ },
    { name: "distilgpt2@main", code: "not-found", message: /write hf:\/\/organisation\/distilgpt2/ },
  ];
}

function assertOutcome(row: Row, outcome: Outcome): void {
  const what = `${row.name}: ${JSON.stringify(outcome)}`;
  if ("commit" in row) {
    assert.ok("commit" in outcome && outcome.commit === row.commit, `${what}, not ${row.commit}`);
    if (row.weights !== undefined && outcome.weights !== undefined)
      assert.deepEqual(outcome.weights, row.weights, what);
    return;
  }
  assert.ok("code" in outcome && outcome.code === row.code, `${what}, not ${row.code}`);
  if (row.message !== undefined && outcome.message !== undefined) assert.match(outcome.message, row.message, what);
}

async function outcomeOf(
  { code, stdout, stderr }: Pick<CliResult, "code" | "stdout" | "stderr">,
  read: (stdout: string) => Outcome | Promise<Outcome>,
): Promise<Outcome> {
  if (code === 0) return read(stdout);
  return { code: code === errorTable["not-found"].exitCode ? "not-found" : `exit ${code}`, message: stdout + stderr };
}

/** Hub clients and paths have no word for the scheme or the quantization. */
function plainName(name: string): string {
  return splitQuantization(name).model.replace(/^hf:\/\//i, "");
}

test("a model's name means the same everywhere", { skip: whyNoFuse(), timeout: 900_000 }, async (t) => {
  const hub = await startFakeHub();
  t.after(() => hub.close());
  const environment = { HEADPOND_HUB_ENDPOINT: hub.endpoint };
  await MountStage.with(1, { environment, worker: () => ({ files: "ready" }) }, async (stage) => {
    const { cluster, client, namespace } = stage;
    const table = await tableOf(stage, hub);
    const authorization = `Bearer ${stage.user?.token}`;
    const through = (what: string, ask: (name: string, row: number) => Promise<Outcome>) =>
      t.test(what, async () => {
        for (const [i, row] of table.entries()) assertOutcome(row, await ask(row.name, i));
      });
    const weightsIn = async (directory: string) => (await namespace.run(["ls", directory])).split("\n");

    // First, because the plan lists only what is not cached yet.
    await through("a policy", async (name) => {
      const result = await cluster.run("policy", "set", "p", "--match", name, "--to", "all", "--plan", "--json");
      return outcomeOf(result, async (stdout) => {
        const { steps } = JSON.parse(stdout) as PolicyPlan;
        assert.equal(steps.length, 1, stdout);
        const { path = "", commit = "" } = steps[0] ?? {};
        // A policy knows a download by the cluster's own commit of its files.
        const isDownload = path === "/models/acme/dl" && commit === (await client.revision(path)).commit;
        return { commit: isDownload ? recordedCommit : (snapshotOf(path)?.commit ?? commit) };
      });
    });

    await through("the Hub mirror", async (name) => {
      const [repository, revision = "main"] = plainName(name).split("@");
      const mirror = cluster.workers[0]?.ready.endpoints["hf"];
      const response = await fetch(`${mirror}/api/models/${repository}/revision/${revision}`, {
        headers: { authorization },
      });
      const { sha = "", error = "" } = (await response.json()) as { sha?: string; error?: string };
      if (response.ok) return { commit: sha };
      return { code: response.status === 404 ? "not-found" : String(response.status), message: error };
    });

    await through("the JSON API", async (model) => {
      const api = `${cluster.master.ready.endpoints["http"]}/api/v1`;
      type Reply = { readonly commit: string; readonly directory: string } & Partial<ErrorDocument>;
      const headers = { authorization, "content-type": "application/json" };
      const resolved = (await (
        await fetch(`${api}/resolve?model=${encodeURIComponent(model)}`, { headers })
      ).json()) as Reply;
      const body = JSON.stringify({ model, holder: "a test" });
      const request = { method: "POST", headers, body };
      const {
        commit,
        directory,
        code,
        message = "",
      } = (await (await fetch(`${api}/leases/acquire`, request)).json()) as Reply;
      assert.deepEqual([resolved.commit, resolved.code], [commit, code], model);
      return code === undefined ? { commit, weights: await weightsIn(directory) } : { code, message };
    });

    await through("the SDK", (name) =>
      client
        .acquireModel(name, { holder: "a test" })
        .then(async ({ commit, directory }) => ({ commit, weights: await weightsIn(directory) }), toHeadpondError),
    );

    await through("load", async (name) =>
      outcomeOf(await cluster.run("load", name, "--path", "--json"), async (stdout) => {
        const { commit, directory } = JSON.parse(stdout) as { commit: string; directory: string };
        return { commit, weights: await weightsIn(directory) };
      }),
    );

    await through("run", async (name) => {
      const engine = 'cat "$HF_HUB_CACHE"/models--*/refs/main; echo; ls "$HEADPOND_MODEL_DIR"';
      const flags = ["--masters", cluster.masterAddress, "--no-artifacts", "--dir", join(cluster.directory, "engines")];
      return outcomeOf(await cluster.run("run", name, ...flags, "--", "sh", "-c", engine), (stdout) => {
        const [commit = "", ...weights] = stdout.trim().split("\n");
        return { commit, weights };
      });
    });

    await t.test("a name without its organisation gets the same advice with and without hf://", async () => {
      for (const name of ["distilgpt2", "hf://distilgpt2"]) {
        await assert.rejects(
          client.resolveModel(name),
          /without its organisation: write hf:\/\/organisation\/distilgpt2/,
        );
      }
    });

    const tree = (await stage.mount("/models")).directory;
    await through("a FUSE tree", async (name) => {
      const link = join(tree, plainName(name));
      const [repository = "", revision = "main"] = plainName(name).split("@");
      const ref = join(tree, ".hub", `models--${repository.replace("/", "--")}`, "refs", revision);
      const found = await namespace.shell(
        `(ls '${link}'/* >/dev/null && readlink '${link}' && cat '${ref}') 2>&1 || true`,
      );
      if (/No such file/.test(found)) return { code: "not-found" };
      const [target = "", commit = ""] = found.split("\n");
      assert.equal(basename(target), commit, found);
      return { commit };
    });

    const kubelet = join(cluster.directory, "kubelet");
    mkdirSync(join(kubelet, "plugins_registry"), { recursive: true });
    await namespace.run(["mount", "--bind", "--make-shared", kubelet, kubelet]);
    const node = new CsiNode(cluster, kubelet, environment, { prefix: namespace.prefix, args: [] });
    node.defaultToken = stage.user?.token;
    await node.restartDriver();
    try {
      await through("a volume", (model, row) =>
        node.publish(`pod-${row}`, { model, layout: "hub" }).then(
          async (volume) => {
            const script = `cd '${volume}'/models--*; cat refs/main; echo; ls "snapshots/$(cat refs/main)"`;
            const [commit = "", ...weights] = (await namespace.shell(script)).split("\n");
            return { commit, weights };
          },
          ({ code, message }: Error & { readonly code: status }) => ({
            code: code === status.NOT_FOUND ? "not-found" : status[code],
            message,
          }),
        ),
      );
    } finally {
      await node.driver?.process.stop("SIGKILL");
    }
  });
});
