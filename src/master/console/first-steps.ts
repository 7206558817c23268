/** The ways to a model that the console does not list yet: a mount, a listing of its store, or the Hub. */

import { shell } from "../../base/shell.ts";
import { actionLink, card, link } from "./components.ts";
import { type Content, html } from "./html.ts";
import { optional, type Visit } from "./view.ts";

const mountsShownMax = 5;
const example = "Qwen/Qwen3-0.6B";

/** `name` is a model that was not found. */
export async function firstSteps({ api, context, may }: Visit, title: string, name = example): Promise<Content> {
  const { mounts = [] } = (await optional(() => api.mounts({ consistency: "local" }, context))) ?? {};
  // The Hub cannot be listed, and the masters know all files of a `workers://` mount.
  const stores = mounts.filter(({ path, uri }) => !/^(hf:\/\/$|workers:)/.test(uri) && may("load", path));
  const steps = [
    ...stores
      .slice(0, mountsShownMax)
      .map(({ path }) => [
        html`<span>The models in <code>${path}</code> appear once its store has been listed.</span>`,
        actionLink("sync", { path, show: "models" }, "Sync", `Sync ${path}`),
      ]),
    stores.length > mountsShownMax && link("mounts", {}, "All mounts"),
    may("load") && [
      html`<span>Load a model by its name, such as <code>${name}</code>, from a store or the Hugging Face Hub.</span>`,
      actionLink("load", { path: name }, "Load", `Load ${name}`),
    ],
    stores.length === 0 &&
      may("admin", "/") &&
      html`<span>For your own models, run <code>${shell`headpond mount /models s3://BUCKET`}</code>.</span>`,
  ].filter((step) => step !== false);
  const items = steps.map((step) => html`<li><div class="actions">${step}</div></li>`);
  return steps.length > 0 && card(title, html`<ul class="list">${items}</ul>`);
}
