import assert from "node:assert/strict";
import { mkdtempDisposable } from "node:fs/promises";
import { tmpdir } from "node:os";
import { after, before, describe, it } from "node:test";
import type { Browser, Page } from "playwright-core";
import { hubSettingsDefault } from "../../base/models/hub-settings.ts";
import type { Path } from "../../base/path.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { safetensors } from "../fixtures/weight-files.ts";
import { startFakeHub } from "../hub/fake-hub.ts";
import { MemoryCluster } from "../memory/cluster.ts";
import { accessibilityViolations, launchBrowser, whyNoBrowser } from "../processes/browser.ts";
import { writeModel } from "../processes/cluster.ts";
import { FollowingFleet } from "../sites/following-fleet.ts";
import { hostileName, type Showcase, startShowcase, tokens, viewAddresses } from "./showcase.ts";

let browser: Browser;
before(async () => {
  if (whyNoBrowser === false) browser = await launchBrowser();
});
after(() => browser?.close());

describe("the console in a browser", { skip: whyNoBrowser, timeout: 500_000 }, () => {
  let show: Showcase;
  let page: Page;
  const errors: string[] = [];
  /** Presses Tab until the control with this text has the focus. */
  const tabTo = async (text: string): Promise<void> => {
    for (let presses = 0; presses < 80; presses++) {
      await page.keyboard.press("Tab");
      if (
        await page.evaluate(
          `document.activeElement.matches("a, button") && document.activeElement.textContent === ${JSON.stringify(text)}`,
        )
      )
        return;
    }
    assert.fail(`Tab does not reach ${text} on ${page.url()}`);
  };
  const activate = async (text: string): Promise<void> => {
    await tabTo(text);
    await Promise.all([page.waitForEvent("load"), page.keyboard.press("Enter")]);
  };

  before(async () => {
    show = await startShowcase();
    page = await browser.newPage();
    page.setDefaultTimeout(120_000);
    page.on("pageerror", ({ message }) => errors.push(message));
    await page.goto(`${show.url}/models`);
    assert.deepEqual(await accessibilityViolations(page), [], "the sign-in page");
    await page.getByLabel("Token").fill(tokens.admin);
    await Promise.all([page.waitForEvent("load"), page.keyboard.press("Enter")]);
  });
  after(async () => {
    await page.close();
    await show.close();
    assert.deepEqual(errors, []);
  });

  it("shows a name that contains HTML as text", async () => {
    assert.equal(await page.getByRole("link", { name: hostileName }).count(), 1);
    assert.equal(await page.locator("img").count(), 0);
    assert.match(await page.title(), /^Models/);
  });

  it("has no accessibility violation in any view, light or dark", async () => {
    for (const view of viewAddresses) {
      await page.goto(`${show.url}/${view}`);
      assert.deepEqual(await accessibilityViolations(page), [], view);
    }
  });

  it("updates in place, and keeps the focus and typed text", async () => {
    await page.goto(`${show.url}/loads`);
    await page.getByLabel("Filter by model or state").fill("half typed");
    await (await show.client.load("/models/acme/cold")).done();
    await page.getByRole("link", { name: "acme/cold" }).waitFor();
    assert.equal(await page.evaluate("document.activeElement.value"), "half typed");
  });

  it("offers the sign-in again at the address of a refused token", async () => {
    await using stranger = await browser.newPage();
    await stranger.goto(`${show.url}/sign-in`);
    await stranger.getByLabel("Token").fill(tokens.ann);
    await stranger.getByRole("button", { name: "Sign in" }).click();
    await stranger.getByRole("link", { name: "Models", exact: true }).click();
    await stranger.getByRole("link", { name: "acme/chat/v2" }).waitFor();
    assert.equal(await stranger.getByRole("link", { name: "Load a model" }).count(), 0, "ann may only read");
  });

  it("reaches the actions by keyboard, and runs one", async () => {
    const offered = {
      "model?path=/models/acme/chat/v2": ["Load", "Pin", "Free", "Set an alias", "Roll back"],
      "worker?id=w1": ["Drain"],
      costs: ["Change limit"],
      mounts: ["Sync"],
    };
    for (const [view, texts] of Object.entries(offered)) {
      await page.goto(`${show.url}/${view}`);
      for (const text of texts) await tabTo(text);
    }
    await page.keyboard.press("/");
    await page.keyboard.type("COLD");
    await Promise.all([page.waitForEvent("load"), page.keyboard.press("Enter")]);
    for (const text of ["acme/cold", "Pin", "Pin"]) await activate(text);
    assert.equal((await show.client.stat("/models/acme/cold")).pinned, true);
  });
});

describe("a new user with a phone, on a cluster without access control", {
  skip: whyNoBrowser,
  timeout: 500_000,
}, () => {
  const viewport = { width: 390, height: 800 };
  let fleet: FollowingFleet;
  let cluster: MemoryCluster;
  let client: HeadpondClient;
  let page: Page;
  const text = (): Promise<string> => page.locator("main").innerText();
  /** Only tables may be wider than the screen, because they scroll. Their links must fit it. */
  const assertReadable = async (): Promise<void> => {
    const clipped = await page.evaluate(`[...document.querySelectorAll("html, main *:not(svg *)")]
      .filter((each) => each.closest(".scroll") === null
        ? each.getBoundingClientRect().right > innerWidth || (each.matches("html, .card") && each.scrollWidth > each.clientWidth)
        : each.matches("a") && each.offsetWidth > innerWidth)
      .map((each) => each.outerHTML.slice(0, 100))`);
    assert.deepEqual(clipped, [], page.url());
  };
  const open = async (view: string, { master } = cluster): Promise<void> => {
    await page.goto(`${master.http}/${view}`);
    await assertReadable();
  };
  const press = async (role: "link" | "button", name: string): Promise<void> => {
    await Promise.all([page.waitForEvent("load"), page.locator("main").getByRole(role, { name, exact: true }).click()]);
    await assertReadable();
  };
  const put = async (model: string): Promise<string> => {
    cluster.put(`/models/${model}/config.json`, JSON.stringify({ model }));
    cluster.put(`/models/${model}/model.safetensors`, safetensors([1000]));
    for await (const _ of client.sync("/models", { recursive: true }));
    return `/models/${model}`;
  };
  /** `prod` has led to v1, and leads to v2, which is cached on w1. */
  const withProd = async (model: string): Promise<void> => {
    for (const version of ["v1", "v2"]) {
      const path = await put(`${model}/${version}`);
      await (await client.load(path, { to: "worker=w1" })).done();
      await client.aliases.set(`/models/${model}@prod`, path);
    }
  };

  before(async () => {
    fleet = await FollowingFleet.start([{ name: "eu", paths: ["/models/waves" as Path] }]);
    cluster = fleet.home;
    await cluster.addWorker({ place: "test/other/zone/host2" });
    client = connect({ masters: cluster.masters });
    page = await browser.newPage({ viewport });
    page.setDefaultTimeout(120_000);
    await withProd("acme/chat");
  });
  after(async () => {
    await page.close();
    await client.close();
    await fleet.close();
  });

  it("is led from an empty cluster to a model of the Hub, and no preview mounts it", async (context) => {
    const hub = await startFakeHub();
    hub.addCommit("Qwen/Qwen3-0.6B", { "config.json": "{}", "model.safetensors": safetensors([1000]) });
    const empty = await MemoryCluster.start({ mounts: [], hub: { ...hubSettingsDefault, endpoint: hub.endpoint } });
    context.after(() => empty.close().then(() => hub.close()));
    await open("", empty);
    assert.match(await text(), /headpond mount \/models/);
    await press("link", "Load Qwen/Qwen3-0.6B");
    await press("button", "Preview");
    assert.equal(empty.master.namespace.find("/hub" as Path), undefined);
    await press("button", "Mount the Hub");
    await press("button", "Load");
    await page.getByText("succeeded").waitFor();
    await open("search?q=hf://Qwen/Qwen3-0.6B@main", empty);
    assert.match(await text(), /1\/1 ready/);
    await open("action?name=cancel&id=1", empty);
    assert.match(await text(), /Load 1 has ended/);
  });

  it("is offered a listing of a store whose models are not known", async () => {
    cluster.put("/models/acme/unlisted/model.safetensors", safetensors([1000]));
    await open("models?q=unlisted");
    assert.match(await text(), /No model matches/);
    await press("link", "Sync /models");
    await press("button", "Sync");
    await page.getByRole("link", { name: "acme/unlisted" }).waitFor();
  });

  it("loads onto the worker that was typed after the preview, with and without JavaScript", async () => {
    const [path, scripted] = [await put("acme/one"), page];
    const targets = async () => (await client.jobs()).filter((job) => job.path === path).map(({ to }) => to);
    await using plain = await browser.newPage({ viewport, javaScriptEnabled: false });
    for (const each of [plain, scripted]) {
      page = each;
      await open("action?name=load&path=acme/one");
      await page.getByLabel("Workers").fill("worker=w2");
      if (each === scripted) assert.equal(await page.getByRole("button", { name: "Load" }).count(), 0);
      await press("button", each === plain ? "Load" : "Preview");
      assert.match(await text(), /onto 1 worker.*--to worker=w2/s);
      await press("button", "Load");
    }
    assert.deepEqual(await targets(), ["worker=w2", "worker=w2"]);
  });

  it("finds and names models as the CLI does", async () => {
    for (const view of ["search", "models", "loads"]) {
      for (const name of ["prod", "acme/chat@prod"]) {
        await open(`${view}?q=${name}`);
        assert.match(await text(), /acme\/chat\/v2/, `${view} ${name}`);
        assert.doesNotMatch(await text(), /acme\/chat\/v1/, `${view} ${name}`);
      }
    }
    await open("action?name=load&path=acme/chat@prod");
    assert.match(await text(), /headpond load \/models\/acme\/chat@prod/);
    for (const typed of ["canary", "acme/chat@canary"]) {
      await open(`action?name=alias&target=/models/acme/chat/v1&alias=${typed}`);
      assert.match(await text(), /alias set \/models\/acme\/chat@canary \/models\/acme\/chat\/v1/);
    }
    await put("acme/spaced ");
    await open("models?q=spaced");
    await press("link", "acme/spaced");
    assert.match(await text(), /Commit/);
  });

  it("sees which worker has a model, its last use and its protection, and what a free has kept", async () => {
    const path = await put("acme/pinned");
    await (await client.load(path, { to: "worker=w2", pin: true })).done();
    await open("models");
    await page.getByLabel("Cached on worker").fill("host2");
    await press("button", "Filter");
    await page.getByRole("row", { name: /acme\/pinned.*(ago|just now) pin .*w2/ }).waitFor();
    assert.doesNotMatch(await text(), /acme\/chat/);
    await open("worker?id=w1");
    await page.getByRole("row", { name: /acme\/chat\/v2.*(ago|just now) alias/ }).waitFor();
    await open(`model?path=${path}`);
    await page.getByRole("row", { name: /^w2 ready .* pin/ }).waitFor();
    await press("link", "Free");
    await press("button", "Free");
    assert.match(await text(), /Freed 0 B of 0 files.*2 pinned files were kept/s);
  });

  it("rolls back a model with a long name, and finds that in the events, but no warning", async () => {
    const model = `acme/${"long".repeat(50)}`;
    await withProd(model);
    await open("rollouts");
    await press("link", `Roll back /models/${model}@prod`);
    await press("button", "Roll back");
    await page.getByText("by an HTTP client at 127.0.0.1").waitFor();
    await open(`action?name=free&path=/models/${model}/v2`);
    await open("events");
    await page.getByRole("row", { name: `headpond rollback /models/${model}@prod` }).waitFor();
    await open("");
    assert.doesNotMatch(await text(), /`|rollout retry/);
    await page.setViewportSize({ width: 1280, height: 800 });
    await open("models");
    assert.equal(await page.evaluate(`document.querySelector(".scroll").scrollWidth <= innerWidth`), true);
    await page.setViewportSize(viewport);
  });

  it("keeps the focus with its model when another appears above it", async () => {
    await open("rollouts");
    const label = "Roll back /models/acme/chat@prod";
    await page.getByRole("link", { name: label }).focus();
    await withProd("acme/a-first");
    await page.getByRole("link", { name: "Roll back /models/acme/a-first@prod" }).waitFor();
    assert.equal(await page.evaluate("document.activeElement.ariaLabel"), label);
  });

  it("is shown only the alias of a published model that has one", async () => {
    await using directory = await mkdtempDisposable(`${tmpdir()}/headpond-console-`);
    for (const size of [1000, 2000]) {
      await writeModel(directory.path, { "config.json": "{}", "model.safetensors": safetensors([size]) });
      await client.publish(directory.path, "acme/published");
    }
    await client.aliases.set("/models/acme/published@prod", "/models/acme/published/v2");
    await open("rollouts?q=published");
    assert.deepEqual((await text()).match(/(?<=published@)\w+/g), ["prod"]);
  });

  it("pauses, resumes, promotes and aborts a rollout", async () => {
    const name = "/models/waves/m@prod";
    const status = async () => (await client.rollouts.list({ path: name }))[0];
    const act = async (action: string): Promise<void> => {
      await open("rollouts?q=waves");
      await press("link", `${action} ${name}`);
      await press("button", action);
    };
    await put("waves/m/v1");
    await fleet.startSite("eu", "/models/waves");
    await client.policies.set("m", {
      match: ["/models/waves/m"],
      to: "all",
      keep: 3,
      alias: "prod",
      waves: [{ sites: ["eu"] }],
    });
    const serves = (version: string) =>
      cluster.until(`all serve ${version}`, async () => {
        const { state, rows = [] } = (await status()) ?? {};
        return state === "complete" && rows.every(({ serving }) => serving?.path.endsWith(version));
      });
    const awaitPromotion = async (version: string): Promise<void> => {
      await put(`waves/m/${version}`);
      await cluster.until(`${version} waits`, async () => (await status())?.state === "awaiting-promotion");
    };
    await serves("v1");
    await awaitPromotion("v2");
    await act("Pause");
    assert.equal((await status())?.state, "paused");
    await act("Resume");
    await act("Promote");
    await serves("v2");
    await awaitPromotion("v3");
    await act("Abort");
    await serves("v2");
    assert.equal((await status())?.aborted?.path, "/models/waves/m/v3");
  });

  it("gets a page for a path whose store sends nothing", async (context) => {
    const store = cluster.store("/models");
    context.after(() => store.clearFaults());
    for (const operation of ["list", "head"] as const) store.inject({ operation, fault: { kind: "hang" } });
    await open("files?path=/models/acme/never-listed");
    assert.match(await text(), /store has not answered/);
  });
});
