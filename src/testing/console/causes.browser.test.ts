/** Stages every cause of a wait, reads its sentence in the console with a real browser, and compares it with `why`. */

import assert from "node:assert/strict";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import type { Browser, Page } from "playwright-core";
import { withModelNames } from "../../base/models/model-label.ts";
import { type Wait, waitCauses } from "../../base/status/waits.ts";
import { sentence } from "../../master/console/components.ts";
import { accessibilityViolations, launchBrowser, whyNoBrowser } from "../processes/browser.ts";
import { runCli, withMasters, writeModel } from "../processes/cluster.ts";
import { bottleneckScenes, type Scene, scenes, Troubles } from "./troubles.ts";

/** Without the byte counts, which change between two looks. */
const steady = (message: string): string => message.replace(/, at [\d.]+ \w+ of [\d.]+ \w+/, "");
const isOf = ({ cause, kind }: Scene, wait: Wait): boolean => wait.cause === cause && wait.kind === kind;

describe("every cause in the console", { skip: whyNoBrowser, timeout: 900_000 }, () => {
  let troubles: Troubles;
  let browser: Browser;
  let page: Page;
  const paths = new Map<Scene, string>();
  const shown = new Set<Wait["cause"]>();

  const isOnPage = async ({ cause, message }: Wait): Promise<boolean> => {
    const texts = await page.locator(`[data-cause="${cause}"] .message`).allInnerTexts();
    return texts.map(steady).includes(steady(withModelNames(sentence(message)).replaceAll("`", "")));
  };
  /** Waits until the live page has the sentence that `why` gives for the cause. */
  const read = async (url: string, cause: Wait["cause"], why: () => Promise<Wait | undefined>): Promise<void> => {
    await page.goto(url);
    // Waiting in the page is cheap, and asking `why` is not.
    await page.locator(`[data-cause="${cause}"]`).first().waitFor();
    await troubles.until(`why and ${url} agree`, async () => {
      const found = await why();
      return found !== undefined && (await isOnPage(found)) && found;
    });
    shown.add(cause);
  };
  const readScene = async (scene: Scene, path: string): Promise<void> => {
    const why = async () => (await troubles.client.why({ path })).find((wait) => isOf(scene, wait));
    await read(`${troubles.cluster.master.http}/search?q=${path}`, scene.cause, why).catch(async (error: Error) =>
      assert.fail(`${error.message}; why says ${JSON.stringify(await troubles.client.why({ path }))}`),
    );
  };

  before(async () => {
    [troubles, browser] = await Promise.all([Troubles.start([...scenes, ...bottleneckScenes]), launchBrowser()]);
    page = await browser.newPage();
    page.setDefaultTimeout(120_000);
    for (const scene of scenes) paths.set(scene, (await troubles.stage(scene)).path);
  });
  after(async () => {
    await browser.close();
    await troubles.close();
  });

  for (const scene of scenes) it(`${scene.kind}: ${scene.cause}`, () => readScene(scene, paths.get(scene) as string));

  // Sentences change with time: a load fails a minute after it has lost its worker. So both sides are read again.
  it("the command gives the same sentences", async () => {
    const masters = troubles.cluster.masters.join();
    // Without a path, models for which nothing waits are left out.
    const unmatched = new Map([...paths].filter(([{ kind }]) => kind !== "model"));
    await page.goto(`${troubles.cluster.master.http}/waits`);
    const compare = async (): Promise<boolean> => {
      const { stdout } = await runCli(["why", "--json", "--masters", masters], ".");
      const { waits } = JSON.parse(stdout) as { waits: Wait[] };
      for (const [scene, path] of unmatched) {
        const wait = waits.find((each) => isOf(scene, each) && each.path.startsWith(path));
        if (wait !== undefined && (await isOnPage(wait))) unmatched.delete(scene);
      }
      return unmatched.size === 0;
    };
    await troubles
      .until("headpond why and the console agree", compare)
      .catch((error: Error) => assert.fail(`${error.message} on ${[...unmatched.values()].join(", ")}`));
  });

  it("a client is found by its address", async () => {
    await page.goto(`${troubles.cluster.master.http}/search?q=127.0.0.1`);
    await page.locator('[data-cause="budget"]', { hasText: "Waiting: 127.0.0.1 (files)" }).waitFor();
  });

  it("the overview begins with the waits that stop clients", async () => {
    await page.goto(troubles.cluster.master.http);
    await page.locator(".wait").first().filter({ hasText: "Waiting: 127.0.0.1 (files)" }).waitFor();
  });

  it("the list of loads shows a cause instead of running at 0 B/s", async () => {
    await page.goto(`${troubles.cluster.master.http}/loads`);
    await page.getByRole("row", { name: "/load-budget/model" }).getByText("budget", { exact: true }).waitFor();
  });

  it("the mounts show which stores fail or throttle", async () => {
    await page.goto(`${troubles.cluster.master.http}/mounts`);
    const row = (mount: string) =>
      page.getByRole("row").filter({ has: page.getByRole("link", { name: mount, exact: true }) });
    await row("/reader-origin-error")
      .filter({ hasText: /500 InternalError.*failing/s })
      .waitFor();
    await row("/load-origin-throttled").getByText("throttled", { exact: true }).waitFor();
    await row("/load-transferring")
      .filter({ hasText: /healthy\s*<?[\d.]+ m?s\s*max/ })
      .waitFor()
      .catch(async () => assert.fail(`the row is ${await row("/load-transferring").innerText()}`));
  });

  it("a cluster in trouble has no accessibility violation, light or dark", async () => {
    for (const view of ["", "waits", "mounts", "worker?id=broken"]) {
      await page.goto(`${troubles.cluster.master.http}/${view}`);
      assert.deepEqual(await accessibilityViolations(page), [], view);
    }
  });

  for (const scene of bottleneckScenes) {
    it(`load: ${scene.cause}`, async () => {
      const { path, end } = await troubles.stage(scene);
      await readScene(scene, path).finally(end);
    });
  }

  it("cluster and reader: no-leader", async () => {
    await page.goto("about:blank");
    await troubles.close();
    await withMasters(
      2,
      async (cluster) => {
        const { directory, masters, workers, json } = cluster;
        await writeModel(join(directory, "store"), { "acme/cold/model.bin": Buffer.from("weights") });
        await cluster.ok("mount", "/models", `file://${join(directory, "store")}`);
        const [standby] = await masters.standbys();
        const overview = await (await fetch(`http://${standby?.http}/`)).text();
        assert.doesNotMatch(overview, /Only the leader has this/);
        assert.match(overview, /No load is running/);
        await (await masters.leader()).kill();
        const url = `${workers[0]?.ready.endpoints["files"]}/models/acme/cold/model.bin`;
        const keepReading = (): void => void fetch(url, { signal: AbortSignal.timeout(30_000) }).catch(() => {});
        using _reading = setInterval(keepReading, 2000);
        keepReading();
        const why = (word: string, kind: string) => async () => {
          const { waits } = await json<{ waits: Wait[] }>("why", word).catch(() => ({ waits: [] }));
          return waits.find((wait) => wait.kind === kind && wait.cause === "no-leader");
        };
        await read(
          `http://${standby?.http}/search?q=/models/acme/cold`,
          "no-leader",
          why("/models/acme/cold", "cluster"),
        );
        await read(`http://${standby?.http}/search?q=127.0.0.1`, "no-leader", why("127.0.0.1", "reader"));
        const metrics = await (await fetch(`${workers[0]?.ready.endpoints["http"]}/metrics`)).text();
        assert.match(metrics, /^headpond_worker_waiting_readers\{.*cause="no-leader".*\} 1$/m);
      },
      { workers: 1 },
    );
  });

  it("no cause of the closed list is left out", () => {
    assert.deepEqual(shown, new Set(waitCauses));
  });
});
