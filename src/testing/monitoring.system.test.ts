/** The alert rules and dashboards of deploy/monitoring, against Prometheus and a cluster in trouble. */

import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { readdirSync, readFileSync } from "node:fs";
import { mkdir, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { parse } from "yaml";
import { metricsReference } from "./docs/metrics-reference.ts";
import { writeModel } from "./processes/cluster.ts";
import { reusedCli } from "./processes/reused-cli.ts";
import { freePorts } from "./processes/role-process.ts";
import { releaseOnly } from "./release-check.ts";
import { polling } from "./until.ts";

const { withCluster } = reusedCli();

const root = fileURLToPath(new URL("../../", import.meta.url));
const monitoring = join(root, "deploy/monitoring");
const skip = spawnSync("promtool", ["--version"]).status !== 0 && "prometheus is not installed";
const read = (path: string): string => readFileSync(join(monitoring, path), "utf8");
const rules: { alert: string; expr: string; annotations: { runbook: string } }[] = parse(read("alerts.yaml")).groups[0]
  .rules;
type Dashboard = { panels: { targets: { expr: string }[] }[] };
const queries = readdirSync(join(monitoring, "dashboards"))
  .flatMap((name) => (JSON.parse(read(`dashboards/${name}`)) as Dashboard).panels)
  .flatMap(({ targets }) => targets.map(({ expr }) => expr));
/** Released names that break Prometheus's conventions, with their correct twins. */
const twins: Record<string, string> = {
  headpond_master_clock_held_back_ms: "headpond_master_clock_held_back_seconds",
  headpond_master_clock_off_ms: "headpond_master_clock_offset_seconds",
  ...Object.fromEntries(
    ["handles", "requests", "resources"].map((what) => [
      `headpond_nodejs_active_${what}_total`,
      `headpond_nodejs_active_${what}`,
    ]),
  ),
};

test("every alert has a test and a troubleshooting section, and uses documented metrics", async () => {
  const headings = readFileSync(join(root, "docs/operations/troubleshooting.md"), "utf8").match(/^#+ .*/gm) ?? [];
  const anchors = headings.map((heading) =>
    heading
      .replace(/^#+ /, "")
      .toLowerCase()
      .replace(/[^\w -]/g, "")
      .replaceAll(" ", "-"),
  );
  const reference = await metricsReference();
  for (const { alert, expr, annotations } of rules) {
    assert.equal(read("alerts.test.yaml").match(new RegExp(`${alert}\\b`, "g"))?.length, 2, alert);
    assert.ok(anchors.includes(annotations.runbook.split("#")[1] ?? ""), annotations.runbook);
    for (const metric of expr.match(/headpond_\w+/g) ?? []) assert.ok(reference.includes(`\`${metric}\``), metric);
  }
});

test("promtool accepts the rules, and their tests pass", { skip }, () => {
  for (const words of [
    ["check", "rules", "alerts.yaml"],
    ["test", "rules", "alerts.test.yaml"],
  ]) {
    const { status, stdout, stderr } = spawnSync("promtool", words, { cwd: monitoring, encoding: "utf8" });
    assert.equal(status, 0, stdout + stderr);
  }
});

test("for a cluster in trouble, Prometheus raises the expected alerts and has data for every panel", {
  skip: releaseOnly || skip,
  timeout: 500_000,
}, async () => {
  await withCluster(2, async (cluster) => {
    const store = join(cluster.directory, "store");
    await writeModel(
      store,
      Object.fromEntries(
        ["cached", "gone", "dear"].map((name) => [`acme/${name}/model.safetensors`, Buffer.alloc(5e6, name)]),
      ),
    );
    const run = async (...words: string[]): Promise<void> => {
      const { code, stderr } = await cluster.run(...words);
      assert.equal(code, 0, stderr);
    };
    const targets = [cluster.master, ...cluster.workers].map(
      ({ ready }) => new URL(ready.endpoints["http"] ?? "").host,
    );
    const config = {
      global: { scrape_interval: "1s", evaluation_interval: "1s" },
      rule_files: [join(monitoring, "alerts.yaml")],
      scrape_configs: [{ job_name: "headpond", static_configs: [{ targets }] }],
    };
    const directory = join(cluster.directory, "prometheus");
    await mkdir(directory);
    await writeFile(join(directory, "config.json"), JSON.stringify(config));
    const [port] = await freePorts(1);
    const flags = ["--config.file=config.json", "--storage.tsdb.path=data", `--web.listen-address=127.0.0.1:${port}`];
    const prometheus = spawn("prometheus", flags, { cwd: directory, stdio: "ignore" });
    const results = async (query: string): Promise<{ metric: Record<string, string> }[]> => {
      const expanded = query.replaceAll(/\$__(rate_interval|range)/g, "5m").replaceAll("$job", "headpond");
      const response = await fetch(
        `http://127.0.0.1:${port}/api/v1/query?${new URLSearchParams({ query: expanded })}`,
      ).catch(() => undefined);
      return response?.ok === true ? ((await response.json()) as { data: { result: never[] } }).data.result : [];
    };
    let lacking: string[] = [];
    const until = polling({ timeoutMs: 120_000, intervalMs: 1000, details: () => lacking.join("\n") });
    const untilNone = (missing: () => Promise<string[]>) =>
      until("nothing is missing", async () => (lacking = await missing()).length === 0);
    try {
      await untilNone(async () => ((await results("up == 1")).length === targets.length ? [] : ["a scrape"]));
      await run("mount", "/models", `file://${store}`, "--option", "place=aws/us-east-1", "--option", "sync=never");
      await run("load", "/models/acme/cached");
      const files = cluster.workers[0]?.ready.endpoints["files"];
      await (await fetch(`${files}/models/acme/cached/model.safetensors`)).arrayBuffer();
      await run("fs", "ls", "/models/acme/gone");
      await rm(join(store, "acme/gone/model.safetensors"));
      await cluster.run("load", "/models/acme/gone");
      await run("egress", "budget", "set", "all", "--limit", "1MB", "--hard", "--readers", "refuse");
      await run("load", "/models/acme/dear", "--detach");
      await cluster.workers[1]?.process.stop("SIGKILL");

      // A rule's `for` is minutes long, so a pending alert counts.
      const expected = ["HeadpondBudgetSpent", "HeadpondLoadFailed", "HeadpondLoadStalled", "HeadpondWorkersLost"];
      const raised = async () => (await results("ALERTS")).map(({ metric }) => metric["alertname"] ?? "");
      await untilNone(async () => raised().then((names) => expected.filter((name) => !names.includes(name))));
      assert.deepEqual((await raised()).sort(), expected);
      const refused = await fetch(`${files}/models/acme/dear/model.safetensors`);
      assert.match(await refused.text(), /budget/);
      await untilNone(async () =>
        (await results('headpond_worker_waiting_readers{cause="budget"} == 1')).length === 1
          ? []
          : ["a waiting reader"],
      );
      await untilNone(async () =>
        (await Promise.all(queries.map(async (query) => ((await results(query)).length > 0 ? [] : [query])))).flat(),
      );

      for (const target of targets.slice(0, 2)) {
        const input = await (await fetch(`http://${target}/metrics`)).text();
        const { stderr } = spawnSync("promtool", ["check", "metrics"], { input, encoding: "utf8" });
        for (const line of stderr.split("\n").filter((each) => each !== "")) {
          assert.ok(input.includes(`# TYPE ${twins[line.split(" ")[0] ?? ""]} `), line);
        }
      }
    } finally {
      prometheus.kill("SIGKILL");
      await once(prometheus, "exit");
    }
  });
});
