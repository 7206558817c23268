/** The Secrets and ConfigMaps of the pod's namespace as `ObjectStore`s, with optimistic concurrency. */

import type { V1ObjectMeta } from "@kubernetes/client-node";
import { type Kubernetes, kubernetesError } from "./api.ts";
import type { Entries, ObjectStore } from "./credentials.ts";

type Stored = { metadata?: V1ObjectMeta; data?: Record<string, string> };
type Target = { readonly name: string; readonly namespace: string };
type Calls = {
  read(target: Target): Promise<Stored>;
  create(target: Target & { readonly body: Stored }): Promise<unknown>;
  replace(target: Target & { readonly body: Stored }): Promise<unknown>;
};

const labels = { "app.kubernetes.io/name": "headpond", "app.kubernetes.io/component": "credentials" };

export function secretStore({ core, namespace }: Kubernetes): ObjectStore {
  return storeOf("Secret", namespace, "base64", {
    read: (target) => core.readNamespacedSecret(target),
    create: (target) => core.createNamespacedSecret(target),
    replace: (target) => core.replaceNamespacedSecret(target),
  });
}

export function configMapStore({ core, namespace }: Kubernetes): ObjectStore {
  return storeOf("ConfigMap", namespace, "utf8", {
    read: (target) => core.readNamespacedConfigMap(target),
    create: (target) => core.createNamespacedConfigMap(target),
    replace: (target) => core.replaceNamespacedConfigMap(target),
  });
}

function storeOf(kind: string, namespace: string, encoding: BufferEncoding, calls: Calls): ObjectStore {
  /** As last read. Its resource version makes a replacement conditional. */
  const known = new Map<string, Stored>();
  const recode = (entries: Entries, from: BufferEncoding, to: BufferEncoding): Entries =>
    Object.fromEntries(Object.entries(entries).map(([key, value]) => [key, Buffer.from(value, from).toString(to)]));
  return {
    read: async (name) => {
      try {
        const object = await calls.read({ name, namespace });
        known.set(name, object);
        return recode(object.data ?? {}, encoding, "utf8");
      } catch (thrown) {
        const error = kubernetesError(`read the ${kind} ${name}`, thrown);
        if (error.code === "not-found") return undefined;
        throw error;
      }
    },
    write: async (name, entries) => {
      const present = known.get(name);
      const body = { metadata: { name, labels }, ...present, data: recode(entries, "utf8", encoding) };
      try {
        await calls[present === undefined ? "create" : "replace"]({ name, namespace, body });
      } catch (error) {
        throw kubernetesError(`write the ${kind} ${name}`, error);
      }
    },
  };
}
