/**
 * Input and output of a view. Views read the cluster only through the RPC handlers, with the caller's credentials,
 * so they show exactly what the API would, and actions are authorized and audited like commands.
 */

import type { Right } from "../../base/auth/access.ts";
import type { ClusterStatus } from "../../base/cluster.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { NameUse } from "../../base/models/name.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { Content } from "./html.ts";

export type Visit = {
  readonly api: Handlers<MasterMethods>;
  readonly context: RequestContext;
  /** The view's name and parameters. */
  readonly view: string;
  readonly query: URLSearchParams;
  readonly cluster: ClusterStatus;
  /** The id of the master that serves the page. */
  readonly self: string;
  readonly nowMs: number;
  /** Decides which actions to offer. The handlers decide whether they run. Without a path: anywhere. */
  readonly may: (right: Right, path?: string) => boolean;
  /** The SDK's resolver. Only the use `load` can change anything, by mounting the Hub, and not in a preview. */
  readonly resolve: (
    name: string,
    use: NameUse,
    how?: { readonly isPreview: boolean },
  ) => Promise<{ readonly path: string; readonly selection?: FileSelection | undefined }>;
  /** Throws `timeout` after a few seconds, so that a silent store holds up no page. The work continues. */
  readonly briefly: <T>(work: Promise<T>) => Promise<T>;
};

export type Page = {
  readonly title: string;
  /** The view that the navigation marks as current. */
  readonly section?: string;
  /** The page of one object, which links back to its section. */
  readonly isDetail?: boolean;
  readonly subtitle?: Content;
  readonly actions?: Content;
  readonly body: Content;
  /** A form that must not change while it is read. */
  readonly isStatic?: boolean;
};

export type View = (visit: Visit) => Promise<Page>;

/** Returns the error instead of throwing it, so that one failed section does not fail its page. */
export async function attempt<T>(ask: () => T | Promise<T>): Promise<T | HeadpondError> {
  try {
    return await ask();
  } catch (error) {
    return toHeadpondError(error);
  }
}

/** For data that a page can do without. */
export async function optional<T>(ask: () => T | Promise<T>): Promise<T | undefined> {
  const result = await attempt(ask);
  return result instanceof HeadpondError ? undefined : result;
}

/** Throws `invalid` if the parameter is missing. It is not trimmed, because a name may end with a space. */
export function parameter(query: URLSearchParams, name: string): string {
  const value = query.get(name) ?? "";
  if (value.trim() === "") throw new HeadpondError("invalid", `the parameter ${name} is missing`);
  return value;
}

export function wholeParameter(query: URLSearchParams, name: string): number {
  const value = parameter(query, name);
  if (/^\d{1,15}$/.test(value)) return Number(value);
  throw new HeadpondError("invalid", `${name} is ${JSON.stringify(value.slice(0, 32))}, not a whole number`);
}
