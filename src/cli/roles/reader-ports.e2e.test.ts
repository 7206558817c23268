import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { systemCalls } from "../../io/system/system-calls.ts";
import { freePorts, startConfiguredRole } from "./role-process.ts";

const setting = "/proc/sys/net/ipv4/tcp_congestion_control";
const skip =
  ((await systemCalls()) === undefined && "this machine has no koffi, or is no Linux") ||
  (!(existsSync(setting) && readFileSync(setting, "utf8").trim() === "bbr") && "this system does not pace") ||
  (spawnSync("ss", ["-V"]).status !== 0 && "this machine has no ss");

test("a worker's data port and gateways listen without pacing", { skip, timeout: 60_000 }, async () => {
  const directory = await mkdtemp(join(tmpdir(), "headpond-ports-"));
  const [master, data, http, s3, hf, files] = (await freePorts(6)).map((port) => `127.0.0.1:${port}`);
  const worker = { masters: [master], data, http, dirs: [{ path: join(directory, "w1") }] };
  const { process } = await startConfiguredRole("worker", "worker", directory, { worker, gateways: { s3, hf, files } });
  try {
    const controlAt = (address = ""): string | undefined =>
      /\b(reno|bbr)\b/.exec(spawnSync("ss", ["-Hltin", "src", address], { encoding: "utf8" }).stdout)?.[1];
    assert.deepEqual([data, s3, hf, files, http].map(controlAt), ["reno", "reno", "reno", "reno", "bbr"]);
  } finally {
    await process.stop();
    await rm(directory, { recursive: true });
  }
});
