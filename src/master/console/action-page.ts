/**
 * The page that describes an action and asks for confirmation. Its options and its confirmation are one form, and the
 * confirming button carries the command that was shown. So what runs is both what was typed and what was read.
 */

import { HeadpondError } from "../../base/errors.ts";
import { shellWord } from "../../base/shell.ts";
import type { Action, Described } from "./action.ts";
import { actions } from "./actions.ts";
import { card, reasonOf } from "./components.ts";
import { address, type Content, html } from "./html.ts";
import { attempt, type Page, parameter, type Visit } from "./view.ts";

/** Parameters that protect a form, and are not part of the action. */
const guards: ReadonlySet<string> = new Set(["formToken", "requestId", "confirmed", "ifVersion"]);

/** The parameters of the page that describes what a form has sent. */
export function previewOf(query: URLSearchParams): Record<string, string> {
  return Object.fromEntries([...query].filter(([name]) => !guards.has(name)));
}

export function commandLine(command: Described["command"]): string {
  return ["headpond", ...command].map(shellWord).join(" ");
}

/** Throws `version-mismatch` if the form now means another command than the one that it has shown. */
export async function confirmedAction(visit: Visit): Promise<Described> {
  const described = await actionOf(visit).describe(visit);
  if (JSON.stringify(described.command) === visit.query.get("confirmed")) return described;
  throw new HeadpondError("version-mismatch", "nothing was done, because the preview was out of date: check this one");
}

/** `failure` is the error of a confirmed action, which can then be tried again. */
export async function actionPage(visit: Visit, formToken: string, failure?: HeadpondError): Promise<Page> {
  const { title, fields = [], describe } = actionOf(visit);
  const given = {
    ...Object.fromEntries(fields.map(({ name, initial = "" }) => [name, initial])),
    ...previewOf(visit.query),
  };
  const inputs = fields.map(
    ({ name, label, example }) =>
      html`<label>${label}<input name="${name}" value="${given[name]}" placeholder="${example}" required></label>`,
  );
  const isComplete = fields.every(({ name }) => given[name]?.trim() !== "");
  const described = isComplete
    ? await attempt(() => describe({ ...visit, query: new URLSearchParams(given) }))
    : undefined;
  const error = failure ?? (described instanceof HeadpondError ? described : undefined);
  const ready = described instanceof HeadpondError ? undefined : described;
  const hidden = Object.entries({
    ...given,
    ...(ready && { ...ready.bound, requestId: crypto.randomUUID() }),
    formToken,
  })
    .filter(([name]) => fields.every((field) => field.name !== name))
    .map(([name, value]) => html`<input type="hidden" name="${name}" value="${value}">`);
  // Preview comes first, so Enter in a field confirms nothing.
  const options =
    fields.length > 0 && card("Options", html`<div class="padded">${inputs}<button>Preview</button></div>`);
  return {
    title,
    isStatic: true,
    body: [
      error !== undefined && html`<p class="banner" role="alert">${reasonOf(visit, error)}</p>`,
      html`<form class="columns" method="post" action="${address("action")}">${hidden}${options}${ready && confirmation(title, ready)}</form>`,
    ],
  };
}

function confirmation(title: string, { effect, details, command, isImpossible, button = title }: Described): Content {
  const confirm = html`<button class="primary" name="confirmed" value="${JSON.stringify(command)}">${button}</button>`;
  const body = html`<div class="padded"><p>${effect}</p>${details}<pre>${commandLine(command)}</pre>${isImpossible !== true && confirm}</div>`;
  return html`<div id="confirm">${card("Confirm", body)}</div>`;
}

/** Throws `not-found` for an unknown action. */
function actionOf({ query }: Visit): Action {
  const name = parameter(query, "name");
  const action = actions.get(name);
  if (action === undefined) throw new HeadpondError("not-found", `there is no action ${name.slice(0, 40)}`);
  return action;
}
