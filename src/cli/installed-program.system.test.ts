/** The main job from the installed package, with and without TLS and Node's internals. */

import assert from "node:assert/strict";
import { mkdir, mkdtemp, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, type TestContext, test } from "node:test";
import { Random } from "../base/random.ts";
import { MiB } from "../base/units.ts";
import { issue, makeAuthority } from "../io/tls/authority.ts";
import { MountNamespace, whyNoFuse } from "../testing/fuse/mount-namespace.ts";
import { sha256 } from "../testing/processes/cluster.ts";
import { FaultOrigin } from "../testing/processes/fault-origin.ts";
import { run } from "../testing/processes/hf-clients.ts";
import { installedPackage, userEnvironment } from "../testing/processes/installed-package.ts";
import { freePortBlock, startRole } from "../testing/processes/role-process.ts";
import { releaseOnly } from "../testing/release-check.ts";

const installed = await installedPackage();
const weights = new Random(1).bytes(21 * MiB + 1);
const origin = await FaultOrigin.start();
origin.put("acme/tiny/model.safetensors", weights);
origin.put("acme/tiny/config.json", Buffer.from("{}"));
after(() => origin.close());

const sdkProgram = `
  import { createHash } from "node:crypto";
  import { connect } from "headpond";
  const { HEADPOND_MASTERS: masters, HEADPOND_TLS_CA: ca, HEADPOND_TLS_CERTIFICATE: certificate, HEADPOND_TLS_KEY: key } = process.env;
  const client = connect({ masters, ...(ca && { tls: { ca, certificate, key } }) });
  const file = await client.open("/models/acme/tiny/model.safetensors");
  console.log(createHash("sha256").update(await file.read({ position: 0, length: file.sizeBytes })).digest("hex"));
  await client.close();`;

for (const usesTls of [false, true]) {
  const tls = `${usesTls ? "with" : "without"} TLS`;
  test(`the main job runs ${tls}`, { skip: !usesTls && releaseOnly }, (t) => runMainJob(t, usesTls));
  test(`the main job runs on Node's public APIs alone ${tls}`, { skip: usesTls && releaseOnly }, (t) =>
    runMainJob(t, usesTls, { HEADPOND_NODE_INTERNALS: "off" }),
  );
}

async function runMainJob(t: TestContext, usesTls: boolean, more: NodeJS.ProcessEnv = {}): Promise<void> {
  const node = process.execPath;
  const directory = await mkdtemp(join(tmpdir(), "headpond-node-"));
  t.after(() => rm(directory, { recursive: true, force: true }));
  const base = await freePortBlock(40);
  const env = {
    ...userEnvironment(),
    ...(usesTls ? await tlsEnvironment(directory) : {}),
    ...more,
    HEADPOND_MASTERS: `127.0.0.1:${base}`,
    XDG_CONFIG_HOME: directory,
  };
  const succeed = async (...args: readonly string[]): Promise<string> => {
    const { exitCode, stdout, stderr } = await run(node, args, { env });
    assert.equal(exitCode, 0, `${args.join(" ")}: ${stderr}\n${up.process.log}`);
    return stdout.trim();
  };
  await using namespace = whyNoFuse() === false ? await MountNamespace.open() : undefined;
  const words = ["up", "--dir", join(directory, "data"), "--port-base", String(base), "--workers", "2", "--hub", "off"];
  const up = await startRole("up", [...words, "--mount", `/models=${origin.uri}`], {
    program: [node, installed.command],
    environment: env,
    prefix: namespace?.prefix ?? [],
  });
  try {
    const job = JSON.parse(
      await succeed(installed.command, "load", "/models/acme/tiny", "--to", "all", "--json").then(lastLine),
    );
    assert.deepEqual([job.state, job.bytesDone], ["succeeded", 2 * (weights.length + 2)]);

    await mkdir(join(directory, "node_modules"));
    await symlink(installed.directory, join(directory, "node_modules/headpond"));
    await writeFile(join(directory, "read.mjs"), sdkProgram);
    assert.equal(await succeed(join(directory, "read.mjs")), sha256(weights));

    const { stdout: diagnosis } = await run(node, [installed.command, "doctor"], { env });
    assert.ok(diagnosis.includes(process.version), diagnosis);

    await t.test("a FUSE mount shows the model", { skip: whyNoFuse() }, async () => {
      const mounted = join(directory, "mounted");
      await mkdir(mounted);
      await namespace?.run([node, installed.command, "fuse", "mount", mounted, "/models/acme/tiny"], env);
      const printed = await namespace?.run(["sha256sum", join(mounted, "model.safetensors")]);
      assert.equal(printed?.split(" ")[0], sha256(weights));
      await namespace?.run([node, installed.command, "fuse", "unmount", mounted], env);
    });
    assert.doesNotMatch(up.process.log, /has failed|failed a self-test/);
  } finally {
    await up.process.stop();
  }
}

function lastLine(text: string): string {
  return text.slice(text.lastIndexOf("\n{") + 1);
}

async function tlsEnvironment(directory: string): Promise<NodeJS.ProcessEnv> {
  const nowMs = Date.now();
  const authority = await makeAuthority("test", nowMs, 5);
  const { certificate, key } = await issue(authority, {
    names: ["localhost", "127.0.0.1"],
    use: "master",
    nowMs,
    days: 5,
  });
  const files = {
    HEADPOND_TLS_CA: authority.certificate,
    HEADPOND_TLS_CERTIFICATE: certificate,
    HEADPOND_TLS_KEY: key,
  };
  for (const [name, text] of Object.entries(files)) await writeFile(join(directory, name), text, { mode: 0o600 });
  return Object.fromEntries(Object.keys(files).map((name) => [name, join(directory, name)]));
}
