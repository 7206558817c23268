/**
 * A change that the console can make. It is described before it runs: its effect, and the equivalent command. It then
 * calls the same handler as that command, so it needs the same permission.
 */

import type { Content } from "./html.ts";
import type { Page, Visit } from "./view.ts";

/** A parameter that the user types. Changing one describes the action again. */
type Field = {
  readonly name: string;
  readonly label: string;
  readonly initial?: string;
  readonly example?: string;
};

export type Described = {
  readonly effect: Content;
  /** The words after `headpond`. The action runs only if they are the ones that were shown. */
  readonly command: readonly string[];
  /** Parameters that tie the action to the state that was described. */
  readonly bound?: Readonly<Record<string, string>>;
  readonly details?: Content;
  readonly isImpossible?: boolean;
  /** Default: the action's title. */
  readonly button?: string;
  /** Returns the address or the page to show next. `requestId` is the same if the form is sent twice. */
  readonly run: (requestId: string) => Promise<string | Page>;
};

export type Action = {
  readonly title: string;
  readonly fields?: readonly Field[];
  /** Changes nothing. Throws if the parameters are wrong. */
  readonly describe: (visit: Visit) => Promise<Described>;
};
