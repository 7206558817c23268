/** Decides which commit each model name in a workload should have. */

import { mayDo } from "../../base/auth/access.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { getOrCreate } from "../../base/maps.ts";
import type { Path } from "../../base/path.ts";
import type { AccessState, HeadpondClient, ResolvedModel } from "../../client/connect.ts";
import { movingAlias } from "../../client/models/name-paths.ts";
import { callerOf } from "./cached-model.ts";
import type { ModelUse, Workload } from "./workloads.ts";

/** A slow store or Hub must not hold up the controller's other work. */
const resolveMs = 5000;

/** With neither `commit` nor `error`, the use is left as it is. */
export type Target = {
  /** `/models/acme/chat@prod`, if a rollout can move the name. */
  readonly alias?: Path | undefined;
  readonly commit?: string;
  readonly error?: HeadpondError;
};

type Inputs = {
  readonly client: Pick<HeadpondClient, "resolveModel">;
  readonly access: AccessState;
  readonly signal: AbortSignal;
};

/** Lives for one pass, in which each name is resolved once. */
export class WorkloadNames {
  readonly #inputs: Inputs;
  readonly #resolved = new Map<string, Promise<ResolvedModel>>();

  constructor(inputs: Inputs) {
    this.#inputs = inputs;
  }

  /** Never rejects. */
  async targetOf(workload: Workload, { volume, name, commit }: ModelUse): Promise<Target> {
    // Upstream commits pass no gate, so they must not restart pods. The annotation asks for just that.
    const isLeftAlone = ({ source }: ResolvedModel): boolean => source === "hub" && volume !== undefined;
    let alias: Path | undefined;
    try {
      const known = await this.#resolve(name, true);
      // A name without a revision may yet turn out to be the Hub's, unless it has been followed before.
      alias =
        (known.commit ?? commit) === undefined && known.path === known.repository ? undefined : movingAlias(known);
      if (isLeftAlone(known)) return {};
      if (known.repository === undefined) {
        if (alias === undefined && volume !== undefined) return {};
        throw new HeadpondError("invalid", `${name} is a path, which has no commit to follow: write org/name@alias`);
      }
      // Before the Hub is asked.
      this.#requireGrant(workload, name, known);
      const resolved = await this.#resolve(name, false);
      if (isLeftAlone(resolved)) return {};
      this.#requireGrant(workload, name, resolved);
      alias = movingAlias(resolved);
      if (resolved.commit !== undefined) return { alias, commit: resolved.commit };
      const remedy = "write org/name@alias, and see `headpond alias ls`";
      throw new HeadpondError("not-found", `${name} has no commit to follow: ${remedy}`);
    } catch (error) {
      // Only the pod has the token for a gated repository.
      const isFromHub = isHeadpondError(error) && error.details?.["hubError"] === "GatedRepo";
      return isFromHub && volume !== undefined ? {} : { alias, error: toHeadpondError(error) };
    }
  }

  /** The controller is an administrator, so it checks the grants of the pods' service account itself. */
  #requireGrant({ metadata, spec }: Workload, name: string, { path, repository = path }: ResolvedModel): void {
    const { isOn, grants } = this.#inputs.access;
    const caller = callerOf({ metadata, spec: spec.template?.spec ?? {} });
    if (!isOn || mayDo(caller, "read", repository, grants)) return;
    throw new HeadpondError("denied", `${caller.name} may not read ${name}: add it to \`grants\` in the Helm chart`);
  }

  #resolve(name: string, offline: boolean): Promise<ResolvedModel> {
    const { client, signal } = this.#inputs;
    return getOrCreate(this.#resolved, `${offline} ${name}`, () =>
      client.resolveModel(name, { offline, signal, timeoutMs: resolveMs }),
    );
  }
}
