/** The page that describes an action and asks for confirmation. */

import { HeadpondError } from "../../base/errors.ts";
import { shellWord } from "../../base/shell.ts";
import { type Action, actions } from "./actions.ts";
import { card, reasonOf } from "./components.ts";
import { address, type Content, html } from "./html.ts";
import { attempt, type Page, parameter, type Visit } from "./view.ts";

/** Parameters that protect a form, and are not part of the action. */
const guards: ReadonlySet<string> = new Set(["formToken", "requestId"]);

/** Throws `not-found` for an unknown action. */
export function actionOf({ query }: Visit): Action {
  const name = parameter(query, "name");
  const action = actions.get(name);
  if (action === undefined) throw new HeadpondError("not-found", `there is no action ${name.slice(0, 40)}`);
  return action;
}

/** `failure` is the error of a confirmed action, which can then be tried again. */
export async function actionPage(visit: Visit, formToken: string, failure?: HeadpondError): Promise<Page> {
  const { title, fields = [], describe } = actionOf(visit);
  const given = {
    ...Object.fromEntries(fields.map(({ name, initial = "" }) => [name, initial])),
    ...Object.fromEntries(visit.query),
  };
  const values = Object.entries(given).filter(([name]) => !guards.has(name));
  const hidden = (pairs: readonly (readonly [string, string])[]): Content =>
    pairs.map(([name, value]) => html`<input type="hidden" name="${name}" value="${value}">`);
  const inputs = fields.map(
    ({ name, label, example }) =>
      html`<label>${label}<input name="${name}" value="${given[name]}" placeholder="${example}" required></label>`,
  );
  const isComplete = fields.every(({ name }) => given[name]?.trim() !== "");
  const described = isComplete
    ? await attempt(() => describe({ ...visit, query: new URLSearchParams(values) }))
    : undefined;
  const error = failure ?? (described instanceof HeadpondError ? described : undefined);
  const ready = described instanceof HeadpondError ? undefined : described;
  const confirmed = Object.entries({
    ...Object.fromEntries(values),
    ...ready?.bound,
    formToken,
    requestId: crypto.randomUUID(),
  });
  return {
    title,
    isStatic: true,
    body: [
      error !== undefined && html`<p class="banner" role="alert">${reasonOf(visit, error)}</p>`,
      html`<div class="columns">${
        fields.length > 0 &&
        card(
          "Options",
          html`<form class="padded" action="${address("action")}">${hidden(values.filter(([name]) => fields.every((field) => field.name !== name)))}${inputs}<button>Preview</button></form>`,
        )
      }${
        ready !== undefined &&
        card(
          "Confirm",
          html`<form class="padded" method="post" action="${address("action")}"><p>${ready.effect}</p>${ready.details}<pre>${["headpond", ...ready.command].map(shellWord).join(" ")}</pre>${hidden(confirmed)}${ready.isImpossible !== true && html`<button class="primary">${title}</button>`}</form>`,
        )
      }</div>`,
    ],
  };
}

/** Quotes a word for a POSIX shell, because users copy the command. */
