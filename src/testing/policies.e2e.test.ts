/** From a trainer's upload to READY, the alias, and back, through real processes: as clients of the Hub and as files. */

import assert from "node:assert/strict";
import { existsSync, readFileSync, realpathSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import type { VersionStatus } from "../base/models/policies.ts";
import { Random } from "../base/random.ts";
import { MiB } from "../base/units.ts";
import { safetensors } from "./fixtures/weight-files.ts";
import { writeModel } from "./processes/cluster.ts";
import { reusedCli } from "./processes/reused-cli.ts";
import { polling } from "./until.ts";

const { withCluster } = reusedCli();

const until = polling({ timeoutMs: 90_000, intervalMs: 100 });

const random = new Random(22);

/** As `hf download acme/chat --revision prod` asks: the files of a commit, then each by that. */
async function download(hub: string): Promise<Readonly<Record<string, string>>> {
  const info = (await (await fetch(`${hub}/api/models/acme/chat/revision/prod`)).json()) as {
    readonly sha: string;
    readonly siblings?: readonly { readonly rfilename: string }[];
  };
  const files: Record<string, string> = {};
  for (const { rfilename } of info.siblings ?? []) {
    const response = await fetch(`${hub}/acme/chat/resolve/${info.sha}/${rfilename}`);
    assert.equal(response.status, 200, rfilename);
    assert.equal(response.headers.get("x-repo-commit"), info.sha);
    files[rfilename] = Buffer.from(await response.arrayBuffer()).toString("latin1");
  }
  return files;
}

test("a version is published, becomes READY, becomes prod and is retired, all automatically", {
  timeout: 280_000,
}, async () => {
  await withCluster(
    2,
    async (cluster) => {
      const { directory, run, json, workers } = cluster;
      const store = join(directory, "store");
      const contents = ["v1", "v2"].map((version) => {
        const weights = Buffer.from(random.bytes(5 * MiB)).toString("latin1");
        return { "config.json": `{"version":"${version}"}`, "model.safetensors": weights };
      });
      const publish = (number: number): Promise<void> => {
        const content = Object.entries(contents[number - 1] ?? {}).map(([name, text]) => [
          name,
          Buffer.from(text, "latin1"),
        ]);
        return writeModel(
          join(store, `acme/chat/v${number}`),
          Object.fromEntries(content) as Record<string, Uint8Array>,
        );
      };
      const ok = async (...args: readonly string[]): Promise<string> => {
        const { code, stdout, stderr } = await run(...args);
        assert.equal(code, 0, `${args.join(" ")}: ${stdout}${stderr}`);
        return stdout;
      };
      const hubs = workers.map(
        ({ ready: { endpoints } }) => endpoints["hf"]?.replace(/\/$/, "") ?? assert.fail("no hf"),
      );
      const trees = workers.map((_, index) => join(directory, `worker-${index}/files`));
      const everywhere = (number: number): Promise<boolean> =>
        until(`prod is v${number} on each machine`, () =>
          trees.every((tree) => {
            const prod = join(tree, "acme/chat@prod");
            return existsSync(prod) && readFileSync(join(prod, "config.json"), "utf8").includes(`v${number}`);
          }),
        );

      await publish(1);
      await ok("mount", "/models", `file://${store}`, "--option", "sync=300ms");
      const rule = ["--match", "acme/*", "--to", "all", "--keep", "1", "--free", "3s", "--alias", "prod"];
      assert.match(await ok("policy", "set", "chat", ...rule, "--plan"), /load +acme\/chat\/v1 /);
      await ok("policy", "set", "chat", ...rule);
      await everywhere(1);
      const reader = realpathSync(join(trees[0] ?? "", "acme/chat@prod"));
      for (const hub of hubs) assert.deepEqual(await download(hub), contents[0]);

      await publish(2);
      await everywhere(2);
      for (const hub of hubs) assert.deepEqual(await download(hub), contents[1]);
      assert.match(readFileSync(join(reader, "config.json"), "utf8"), /v1/, "who has resolved the name reads on");
      await until("the old one stays cached for a rollback", async () => {
        const [first] = await json<VersionStatus[]>("models", "versions", "acme/chat");
        return first?.path === "/models/acme/chat/v1" && first.state === "replaced" && first.readyOn.length === 2;
      });

      assert.match(await ok("rollback", "acme/chat@prod"), /acme\/chat@prod leads to v/);
      await everywhere(1);
      for (const hub of hubs) assert.deepEqual(await download(hub), contents[0]);
      assert.match(await ok("alias", "show", "acme/chat@prod"), /v2 +v1\n.*policy chat +v1 +v2\n.*policy chat +- +v1/s);
    },
    { worker: () => ({ files: "ready" }) },
  );
});

test("a truncated version in worker storage does not move the alias, and all commands say why", {
  timeout: 280_000,
}, async () => {
  await withCluster(1, async ({ directory, run }) => {
    const ok = async (...args: readonly string[]): Promise<string> => {
      const { code, stdout, stderr } = await run(...args);
      assert.equal(code, 0, `${args.join(" ")}: ${stdout}${stderr}`);
      return stdout;
    };
    const upload = async (version: string, weights: Uint8Array): Promise<void> => {
      await writeModel(join(directory, version), { "model.safetensors": weights });
      await ok("fs", "cp", "-r", `file://${join(directory, version)}`, `/models/acme/chat/${version}`);
    };
    const weights = safetensors([100_000]);
    await ok("mount", "/models", "workers://", "--option", "copies=1");
    await ok("policy", "set", "chat", "--match", "acme/chat", "--to", "all", "--alias", "prod");
    await upload("v1", weights);
    await until("prod is v1", async () => /@prod +v1 /.test(await ok("alias", "ls")));
    await upload("v2", weights.subarray(0, 50_000));
    const reason = /v2.*model.safetensors is truncated: it has 50,000 of/;
    await until("v2 is refused", async () => reason.test(await ok("alias", "ls")));
    assert.match(await ok("alias", "show", "acme/chat@prod"), reason);
    assert.match(await ok("alias", "ls"), /^acme\/chat@prod: not moved to v2/m);
    assert.match(await ok("policy", "ls"), reason);
    assert.match((await run("doctor")).stdout, reason);
    assert.match(await ok("models", "versions", "acme/chat"), /v1 .* ready +@prod.*\n.*v2 .* waiting .*is truncated/);
  });
});
