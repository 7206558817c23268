/** Watches the objects of a list of kinds. A kind whose CRD is absent is watched from when it appears. */

import { ApisApi, CustomObjectsApi, type KubernetesListObject } from "@kubernetes/client-node";
import { HeadpondError, ignoring, toHeadpondError } from "../../base/errors.ts";
import type { Timer } from "../../io/clock.ts";
import { callKubernetes } from "../api.ts";
import { Informer, type InformerParts } from "../informer.ts";
import { kindName, type Owner, ownerOf } from "./objects.ts";

const discoveryMs = 5000;
/** The label works on the first two, and pods descend from the third. */
const builtInResources = ["deployments.apps", "statefulsets.apps", "replicasets.apps"];

type Resource = { readonly group: string; readonly version: string; readonly plural: string };
type Watched = { readonly resource: Resource; readonly kind: string; readonly informer: Informer<Owner> };

type Options = InformerParts & {
  /** Each as `plural.group`. */
  readonly resources: readonly string[];
  readonly onChange: (owner: Owner) => void;
};

export class KindWatches {
  readonly #options: Options;
  readonly #custom: CustomObjectsApi;
  readonly #apis: ApisApi;
  /** By `plural.group`. */
  readonly #watched = new Map<string, Watched>();
  #discoveryProblem: string | undefined;
  #hasDiscovered = false;
  #timer: Timer | undefined;
  #isClosed = false;

  constructor(options: Options) {
    this.#options = options;
    this.#custom = options.api.config.makeApiClient(CustomObjectsApi);
    this.#apis = options.api.config.makeApiClient(ApisApi);
    void this.#discoverUntilClosed();
  }

  /** Undefined until the built-in kinds are listed. A broken CRD must not hold up the others. */
  get known(): { readonly owners: Owner[]; readonly kinds: Map<string, boolean> } | undefined {
    const isListed = (name: string): boolean => this.#watched.get(name)?.informer.objects !== undefined;
    if (!this.#hasDiscovered || !builtInResources.every(isListed)) return undefined;
    return {
      owners: [...this.#watched.values()].flatMap(({ informer }) => informer.objects ?? []),
      kinds: new Map(Array.from(this.#watched, ([name, { kind }]) => [kind, isListed(name)])),
    };
  }

  get problem(): string | undefined {
    return (
      this.#discoveryProblem ?? [...this.#watched.values()].find(({ informer }) => informer.problem)?.informer.problem
    );
  }

  /** `body` is a JSON patch. */
  async patch(owner: Owner, body: readonly object[]): Promise<void> {
    const { name, namespace } = owner.metadata;
    const watched = [...this.#watched.values()].find(({ kind }) => kind === kindName(owner));
    if (watched === undefined) throw new HeadpondError("not-found", `the kind ${kindName(owner)} was removed`);
    const request = this.#custom.patchNamespacedCustomObject({
      ...watched.resource,
      namespace,
      name,
      body,
      fieldManager: "headpond",
    }) as Promise<Owner>;
    const action = `change the ${owner.kind} ${namespace}/${name}`;
    watched.informer.noteWritten(owner, await callKubernetes(this.#options.clock, action, request));
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#timer?.clear();
    await Promise.all(Array.from(this.#watched.values(), ({ informer }) => informer.close()));
  }

  /** Never rejects. */
  async #discoverUntilClosed(): Promise<void> {
    this.#discoveryProblem = await this.#discover().then(
      () => undefined,
      (error: unknown) => toHeadpondError(error).message,
    );
    this.#hasDiscovered ||= this.#discoveryProblem === undefined;
    if (!this.#isClosed) this.#timer = this.#options.clock.timer(discoveryMs, () => void this.#discoverUntilClosed());
  }

  /** Also looks up the kinds whose watches fail, because a CRD or its version can be removed. */
  async #discover(): Promise<void> {
    const { resources, clock } = this.#options;
    const names = [...new Set([...builtInResources, ...resources])].filter((name) => {
      const watched = this.#watched.get(name);
      return watched === undefined || watched.informer.problem !== undefined;
    });
    if (names.length === 0) return;
    const { groups } = await callKubernetes(clock, "list the API groups", this.#apis.getAPIVersions());
    const list = (group: string, version: string) =>
      callKubernetes(clock, `list the kinds of ${group}`, this.#custom.getAPIResources({ group, version })).catch(
        ignoring("not-found"),
      );
    const lists = new Map<string, ReturnType<typeof list>>();
    const find = async (name: string) => {
      const [, plural = "", group = ""] = /^([^.]*)\.(.*)$/.exec(name) ?? [];
      // The API server lists the preferred version first.
      for (const { version, groupVersion } of groups.find((each) => each.name === group)?.versions ?? []) {
        const served = await lists.getOrInsertComputed(groupVersion, () => list(group, version));
        const kind = served?.resources.find((each) => each.name === plural && each.namespaced)?.kind;
        if (kind !== undefined) return { resource: { group, version, plural }, kind };
      }
      return undefined;
    };
    for (const name of names) {
      const [found, former] = [await find(name), this.#watched.get(name)];
      if (this.#isClosed || found?.resource.version === former?.resource.version) continue;
      if (found !== undefined) this.#watched.set(name, this.#watch(found.resource, found.kind));
      // An API server that has just started may not know its CRDs yet. A removed one has no objects left.
      else if ((former?.informer.objects?.length ?? 0) > 0) continue;
      else this.#watched.delete(name);
      await former?.informer.close();
    }
  }

  #watch(resource: Resource, kind: string): Watched {
    const type = { apiVersion: `${resource.group}/${resource.version}`, kind };
    const informer = new Informer<Owner>(
      {
        what: `the ${resource.plural}.${resource.group}`,
        path: `/apis/${type.apiVersion}/${resource.plural}`,
        list: (page) =>
          this.#custom.listClusterCustomObject({ ...resource, ...page }) as Promise<KubernetesListObject<Owner>>,
        reduce: (object) => ownerOf(type, object),
        onChange: this.#options.onChange,
      },
      this.#options,
    );
    return { resource, kind: kindName(type), informer };
  }
}
