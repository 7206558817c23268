/** An access policy as masters would send it to the gateways, which a test can change at run time. */

import {
  anonymousCaller,
  type Caller,
  type Credential,
  type Grant,
  type Identification,
} from "../../base/auth/access.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";

export class MemoryPolicy {
  isOn = true;
  /** Number of requests to the masters. */
  asked = 0;
  /** The error that the masters return instead of an answer. */
  trouble: HeadpondError | undefined;
  #version = 1;
  readonly #grants: Grant[] = [];
  /** By token, or by the id of an access key. */
  readonly #callers = new Map<string, { readonly caller: Caller; readonly secretAccessKey?: string }>();

  grant(to: string, right: Grant["right"], path: string): this {
    this.#version++;
    this.#grants.push({ to, right, path: path as Path });
    return this;
  }

  revoke(to: string): void {
    this.#version++;
    for (let at = this.#grants.length - 1; at >= 0; at--) if (this.#grants[at]?.to === to) this.#grants.splice(at, 1);
  }

  token(token: string, name: string, more: Partial<Caller> = {}): this {
    this.#callers.set(token, { caller: { name, groups: [], isPart: false, ...more } });
    return this;
  }

  accessKey(id: string, secretAccessKey: string, name: string): this {
    this.#callers.set(id, { caller: { name, groups: [], isPart: false }, secretAccessKey });
    return this;
  }

  /** A token, or an access key. */
  takeBack(credential: string): void {
    this.#callers.delete(credential);
  }

  readonly identify = async ({ token, accessKeyId, isNobody }: Credential): Promise<Identification> => {
    this.asked++;
    if (this.trouble !== undefined) throw this.trouble;
    if (!this.isOn) return { isOn: false, caller: anonymousCaller, grants: [], version: this.#version };
    // As on a master: without any of them, a gateway acts under its own identity.
    if (isNobody === true) return this.#identification({ caller: anonymousCaller });
    if (token === undefined && accessKeyId === undefined)
      return this.#identification({ caller: { name: "w1", groups: [], isPart: true } });
    const found = this.#callers.get(token ?? accessKeyId ?? "");
    if (found === undefined) throw new HeadpondError("unauthenticated", "this token is not known");
    return this.#identification(found);
  };

  #identification(found: { readonly caller: Caller; readonly secretAccessKey?: string }): Identification {
    const { name, groups } = found.caller;
    const isFor = ({ to }: Grant): boolean =>
      to === "everyone" || to === name || groups.includes(to.replace("group:", ""));
    return { isOn: true, version: this.#version, grants: this.#grants.filter(isFor), ...found };
  }
}
