/**
 * Keeps a name from falling through to the Hub while the store that may have it is configured but not mounted. Clients
 * ask the Hub only after `not-found`, so such a name gets `unavailable` instead, on every interface and in every release.
 * For a name in one of the cluster's organizations, the `not-found` has the detail `isReserved`.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { isWithin, type Path, parsePath } from "../../base/path.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers } from "../../rpc/server.ts";
import type { Organizations } from "../hub/organizations.ts";
import type { DeclaredSection } from "../policies/declared-section.ts";
import type { HomeMembership } from "../sites/home-membership.ts";
import { isRelaxed } from "./namespace-reads.ts";

export type AwaitedMountsDependencies = {
  readonly namespace: Pick<Namespace, "mountOf" | "find">;
  readonly membership: Pick<HomeMembership, "awaitedPaths">;
  readonly declared: Pick<DeclaredSection, "entries">;
  readonly hubRoot: Path;
};

/** Throws `unavailable` if a missing mount may have the model at this path. */
export function requireMounted(
  text: string,
  { namespace, membership, declared, hubRoot }: AwaitedMountsDependencies,
): void {
  if (!text.startsWith(`${hubRoot}/`)) return;
  const path = parsePath(text);
  const mounted = namespace.mountOf(path)?.path;
  const isMissing = (mount: Path): boolean =>
    isWithin(path, mount) && (mounted === undefined || !isWithin(mounted, mount));
  const own = (Object.keys(declared.entries()) as Path[]).find(isMissing);
  if (
    (own === undefined && (mounted !== undefined || !membership.awaitedPaths.some(isMissing))) ||
    namespace.find(path) !== undefined
  )
    return;
  const why =
    own === undefined
      ? "this site has not mounted its home yet: see `headpond sites`"
      : `the declared mount ${own} is missing: see \`headpond doctor\``;
  throw new HeadpondError(
    "unavailable",
    `${path} cannot be looked up, because ${why}. For the Hub's model, write hf://org/name`,
    { retryable: false },
  );
}

export function withAwaitedMounts(
  handlers: Handlers<MasterMethods>,
  deps: AwaitedMountsDependencies & { readonly organizations: Pick<Organizations, "reserves"> },
): Handlers<MasterMethods> {
  // Every resolver makes sure with `stat` that a model has no directory.
  const stat: typeof handlers.stat = (request, context) => {
    const explain = async (error: unknown): Promise<never> => {
      if (!isHeadpondError(error, "not-found")) throw error;
      requireMounted(request.path, deps);
      if (!(await deps.organizations.reserves(request.path, !isRelaxed(request)))) throw error;
      throw new HeadpondError("not-found", error.message, { details: { ...error.details, isReserved: true } });
    };
    try {
      const reply = handlers.stat(request, context);
      return reply instanceof Promise ? reply.catch(explain) : reply;
    } catch (error) {
      return explain(error);
    }
  };
  return { ...handlers, stat };
}
