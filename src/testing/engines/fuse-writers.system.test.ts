import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { test } from "node:test";
import { MiB } from "../../base/units.ts";
import { whyNoFuse } from "../fuse/mount-namespace.ts";
import { WriteStage } from "../fuse/write-stage.ts";
import { clientEnvironment, pythonClient, sha256 } from "../processes/hf-clients.ts";
import { releaseOnly } from "../release-check.ts";
import { findPythonEngines, findTensorBoard, pythonSettings } from "./install.ts";

const step = { timeout: 600_000 };
const savers = {
  torch_save: "torch.save works, also over the file that is mapped",
  save_file: "safetensors' save_file shows no temporary file",
  save_pretrained: "save_pretrained works, also over the loaded model",
  seek_back: "writers that seek back or map their file work: numpy.savez and open_memmap",
};

test("real programs write to a mount", { skip: releaseOnly || whyNoFuse(), timeout: 3_600_000 }, async (t) => {
  const [engines, hub] = [await findPythonEngines(), await pythonClient("hf-2.10.0", ["huggingface_hub==2.10.0"])];
  await WriteStage.with({}, async (writing) => {
    const { namespace, cluster, origin, user } = writing.stage;
    const store = writing.stores.at(-1) ?? "disk";
    const environment = { ...pythonSettings, HF_HUB_OFFLINE: "1", TQDM_DISABLE: "1" };
    const python =
      "bin" in engines &&
      namespace.start([`${engines.bin}/python`, join(import.meta.dirname, "savers.py")], environment);

    for (const [name, claim] of Object.entries(savers)) {
      await t.test(claim, { ...step, skip: "missing" in engines && engines.missing }, async () => {
        const { here, there } = await writing.directory(store);
        assert.equal(python && (await python.ask(JSON.stringify([name, here, there]))), "saved");
      });
    }

    await t.test(
      "torchrun on two mounts is killed during a save, and resumes from its last checkpoint",
      step,
      async (t) => {
        if ("missing" in engines) return t.skip(engines.missing);
        const tensorBoard = await findTensorBoard(engines.bin);
        if ("missing" in tensorBoard) return t.skip(tensorBoard.missing);
        const { here, there } = await writing.directory(store);
        const rankCount = 4;
        // Its rendezvous listens on all addresses, so it gets a network of its own.
        const torchrun = (...args: readonly string[]) =>
          namespace.start(
            [
              ...["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"],
              ...[`${engines.bin}/python`, join(import.meta.dirname, "launcher.py")],
              ...[`--nproc-per-node=${rankCount}`, "--start-method=fork", "--run-path"],
              ...["--rdzv-backend=c10d", "--rdzv-endpoint=127.0.0.1:0", "--local-addr=127.0.0.1"],
              ...[join(import.meta.dirname, "trainer.py"), here, there, ...args],
            ],
            { ...environment, PYTHONPATH: `${environment.PYTHONPATH}:${tensorBoard.path}`, TMPDIR: cluster.directory },
          );
        const killed = torchrun("5", "4");
        const ranks: number[] = [];
        while (ranks.length < rankCount) ranks.push(Number((await killed.nextLine()).replace("stalled ", "")));
        // It would end the other ranks when the first one dies.
        killed.child.kill("SIGSTOP");
        for (const pid of ranks) process.kill(pid, "SIGKILL");
        killed.child.kill("SIGKILL");
        await killed.ended;
        const { code, stdout, stderr } = await torchrun("5").ended;
        assert.deepEqual([code, stdout], [0, "resumed from step 3\n".repeat(rankCount)], stderr);
        const shards = [0, 1, 2, 3].flatMap((rank) => [`__${rank}_0.distcp`, `model-${rank}.safetensors`]);
        const list = async (directory: string) => (await namespace.run(["ls", "-A", directory])).split("\n");
        assert.deepEqual(await list(here), ["latest", "logs", "step-4", "step-5"]);
        assert.deepEqual(await list(`${here}/step-4`), [".metadata", "_SUCCESS", ...shards].sort());
      },
    );

    await t.test("Hub clients download into the mount, two at a time", step, async (t) => {
      if ("missing" in hub) return t.skip(hub.missing);
      const files = {
        "config.json": Buffer.from("{}"),
        "model.safetensors": randomBytes(5 * MiB),
        "sub/empty": Buffer.alloc(0),
      };
      for (const [name, bytes] of Object.entries(files)) origin.put(`acme/chat/${name}`, bytes);
      const { here, there } = await writing.directory(store);
      const mirror = cluster.workers[0]?.ready.endpoints["hf"] ?? "";
      const client = {
        ...pythonSettings,
        ...clientEnvironment(mirror, join(cluster.directory, "hf")),
        HF_TOKEN: user?.token,
      };
      const download = (...flags: string[]) =>
        namespace.run([`${hub.bin}/hf`, "download", "acme/chat", ...flags], client);
      await Promise.all([download("--local-dir", `${here}/local`), download("--local-dir", `${here}/local`)]);
      await download("--cache-dir", `${here}/cache`);
      for (const directory of ["local", "cache/models--acme--chat/snapshots/*"]) {
        const sums = await namespace.shell(
          `cd '${there}'/${directory} && sha256sum ${Object.keys(files).join(" ")} | cut -c1-64`,
        );
        assert.deepEqual(sums.split("\n"), Object.values(files).map(sha256));
      }
    });
  });
});
