/** Rollouts between a home and a site of which one runs an earlier release, and a rollout across an upgrade. */

import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { buildRelease, whyNoRelease } from "./processes/earlier-release.ts";
import { chat, serves, startHomeAndSites } from "./processes/home-and-sites.ts";
import { releaseOnly } from "./release-check.ts";

const releases = { "0.8.2": "677c1850", "0.9.0": "e5cf1761" };
const prod = `${chat}@prod`;

for (const [name, release, older] of Object.entries(releases).flatMap((each) =>
  ["site", "home"].map((side) => [...each, side] as const),
)) {
  test(`a publish and a rollback reach the site, with a ${older} of ${name}`, {
    skip: (name === "0.8.2" && releaseOnly) || whyNoRelease(release),
    timeout: 300_000,
  }, async () => {
    await using started = new AsyncDisposableStack();
    const directory = await mkdtemp(join(tmpdir(), "headpond-mixed-"));
    started.defer(() => rm(directory, { recursive: true, force: true }));
    const old = await buildRelease(release);
    const { home, sites, publish } = await startHomeAndSites(
      directory,
      started,
      older === "home" ? { home: old, sites: [{}] } : { home: {}, sites: [old] },
    );
    const site = sites[0] ?? assert.fail("no site");
    const policy = { match: [chat], to: "all", keep: 2, alias: "prod" };
    await home.policies.set("chat", policy);
    const staging = home.policies.set("chat", { ...policy, waves: [{ sites: ["s0"] }] });
    const hasWaves = older === "site" || name !== "0.8.2";
    await (!hasWaves ? assert.rejects(staging, { code: "unsupported" }) : staging);
    for (const version of [1, 2]) {
      await publish(version);
      await serves(site, version);
    }
    if (hasWaves) {
      await serves(home, 1);
      await home.rollouts.promote(prod);
    }
    await serves(home, 2);
    await home.aliases.set(prod, `${chat}/v1`, { rollback: true });
    await serves(site, 1);
  });
}

test("a rollout that waits at a gate in 0.9.0 still waits there after the upgrade, whatever its policy becomes", {
  skip: whyNoRelease(releases["0.9.0"]),
  timeout: 300_000,
}, async () => {
  await using started = new AsyncDisposableStack();
  const directory = await mkdtemp(join(tmpdir(), "headpond-mixed-"));
  started.defer(() => rm(directory, { recursive: true, force: true }));
  const old = await buildRelease(releases["0.9.0"]);
  const { home, sites, publish, upgradeHome } = await startHomeAndSites(directory, started, {
    home: old,
    sites: [old],
  });
  const site = sites[0] ?? assert.fail("no site");
  const policy = { match: [chat], to: "all", keep: 2, alias: "prod" };
  await home.policies.set("chat", { ...policy, waves: [{ sites: ["s0"] }] });
  for (const version of [1, 2]) {
    await publish(version);
    await serves(site, version);
  }
  const awaitsPromotion = async (): Promise<void> => {
    while ((await home.rollouts.list({ path: prod }))[0]?.state !== "awaiting-promotion") await sleep(50);
  };
  await awaitsPromotion();
  await upgradeHome();
  // The first command after the upgrade, which may precede the new leader's first pass.
  await home.policies.set("chat", policy);
  await awaitsPromotion();
  await serves(home, 1);
  await home.rollouts.promote(prod, { version: "v2", wave: 1 });
  await serves(home, 2);
});
