/** The card that says why loads and rollouts are waiting, in the words of `headpond why`. */

import type { Wait } from "../../base/status/waits.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import { ago, badge, card, duration, quiet, sentence } from "./components.ts";
import { type Content, html } from "./html.ts";
import { optional, type Visit } from "./view.ts";

const waitsShownMax = 10;

/** Empty on a standby. */
export async function waitsOf({ api, context }: Visit, request: RequestOf<MasterMethods["why"]>): Promise<Wait[]> {
  const reply = await optional(() => api.why({ ...request, withReaders: true }, context));
  return (reply?.waits ?? []).filter(({ kind }) => kind !== "model");
}

export function waitCard(visit: Visit, waits: readonly Wait[], { withDetails = true } = {}): Content {
  const items = waits.slice(0, waitsShownMax).map(({ cause, message, detail, remedy, sinceMs, etaSeconds }) => {
    const notes = [withDetails && detail !== undefined && sentence(detail), remedy].filter(Boolean).join(" ");
    const left = etaSeconds !== undefined && `, ${duration(etaSeconds)} left`;
    return html`<li><div class="row">${badge(cause, remedy === undefined ? "busy" : "warn")}<span>${sentence(message)} ${quiet(notes)}</span>${sinceMs !== undefined && quiet([ago(visit, sinceMs), left])}</div></li>`;
  });
  const more = waits.length > items.length && html`<li>${quiet("There are more: see headpond why.")}</li>`;
  return items.length > 0 && card("Why it is not ready", html`<ul class="list">${items}${more}</ul>`);
}
