/**
 * The keys that seal secrets, as whoever changes them asks each master (docs/security.md): who has which; a new one; the keys of one master for another, packed so that
 * nobody between them can read them; and the secrets of all mounts, access keys and webhooks sealed anew. Each step may be repeated.
 */

import { keyOfSealed } from "../../base/auth/sealed.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { newSecretKey, parseSecretKeys, type SecretKey, type SecretKeys, secretKeyId } from "../../io/crypto/seal.ts";
import { pack, Receiver } from "../../io/crypto/wrapped-key.ts";
import type { SecretKeysReport, SecretKeysRequest } from "../../rpc/master-service.ts";
import { accessKeyContext } from "../auth/access.ts";
import type { HookStore } from "../hooks/hook-store.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { FeatureLevels } from "../state/feature-levels.ts";
import type { MountSecrets } from "../state/mount-secrets.ts";

/** Of one command. */
const accessKeysAtOnce = 500;

export type SecretServiceDependencies = {
  readonly keys: SecretKeys;
  readonly secrets: MountSecrets;
  readonly hooks: Pick<HookStore, "sealed">;
  readonly leadership: Leadership;
  readonly features: Pick<FeatureLevels, "allow">;
};

export class SecretService {
  readonly #deps: SecretServiceDependencies;
  readonly #receiver = new Receiver();

  /** The first key of all, until it is used: in the file it would seal at once, before other masters have it. */
  #first: SecretKey | undefined;

  constructor(dependencies: SecretServiceDependencies) {
    this.#deps = dependencies;
  }

  async step(
    { step, to = "", parcel = "", id = "" }: SecretKeysRequest,
    signal: AbortSignal,
  ): Promise<SecretKeysReport> {
    const { keys } = this.#deps;
    switch (step) {
      case "report":
        return this.#report();
      case "make": {
        const made = newSecretKey();
        if (keys.id === undefined) this.#first = made;
        else await keys.replace([...keys.keys, made]);
        return { ...this.#report(), made: secretKeyId(made) };
      }
      case "share":
        if (this.#known().length === 0) throw new HeadpondError("not-found", "this master has no keys to share");
        return { ...this.#report(), parcel: pack(this.#known().join("\n"), to) };
      case "take": {
        const taken = parseSecretKeys(this.#receiver.unpack(parcel), "the parcel");
        const all = new Set([...keys.keys, ...taken]);
        if (all.size > keys.keys.length) await keys.replace([...all]);
        return this.#report();
      }
      case "use":
        if (keys.id !== id) await keys.replace([this.#key(id), ...keys.keys.filter((key) => secretKeyId(key) !== id)]);
        return this.#report();
      case "seal":
        await this.#seal(signal);
        return this.#report();
      case "forget":
        // What others have sealed anew is known here, too.
        await this.#deps.leadership.barrier({});
        this.#checkSealed();
        await keys.replace([this.#key(id)]);
        return this.#report();
      default:
        return step satisfies never;
    }
  }

  #known(): readonly SecretKey[] {
    const { keys } = this.#deps.keys;
    return keys.length === 0 && this.#first !== undefined ? [this.#first] : keys;
  }

  #key(id: string): SecretKey {
    const found = this.#known().find((key) => secretKeyId(key) === id);
    if (found !== undefined) return found;
    throw new HeadpondError("not-found", `this master does not have the key ${JSON.stringify(id)}`);
  }

  #report(): SecretKeysReport {
    const { keys, secrets, leadership, hooks } = this.#deps;
    const states = leadership.mounts().map((mount) => secrets.state(mount));
    const count = (state: (typeof states)[number]): number => states.filter((each) => each === state).length;
    const accessKeys = this.#accessKeys();
    const webhooks = hooks.sealed();
    return {
      ids: [...keys.ids],
      address: this.#receiver.address,
      sealed: count("sealed"),
      sealedByOthers: count("other"),
      plain: count("plain"),
      accessKeys: accessKeys.length,
      accessKeysByOthers: accessKeys.filter(({ sealed }) => keyOfSealed(sealed) !== keys.id).length,
      hooks: webhooks.length,
      hooksByOthers: webhooks.filter(({ keyId }) => keyId !== keys.id).length,
    };
  }

  /** Those of S3 clients, whose secrets are needed to check what they sign. */
  #accessKeys(): { readonly id: string; readonly sealed: string }[] {
    const { credentials } = this.#deps.leadership.namespace.policy;
    return [...credentials.values()].flatMap(({ id, sealed }) => (sealed === undefined ? [] : [{ id, sealed }]));
  }

  /** What is sealed by a key that is forgotten is lost. */
  #checkSealed(): void {
    const { sealedByOthers, accessKeysByOthers = 0, hooksByOthers = 0 } = this.#report();
    if (sealedByOthers + accessKeysByOthers + hooksByOthers === 0) return;
    throw new HeadpondError(
      "not-empty",
      `secrets of ${sealedByOthers} mounts, ${accessKeysByOthers} access keys and ${hooksByOthers} webhooks are sealed by an older key: \`headpond secrets seal\` seals them by the present one`,
    );
  }

  async #seal(signal: AbortSignal): Promise<void> {
    const { keys, secrets, leadership, features, hooks } = this.#deps;
    leadership.requireLeader();
    if (keys.id === undefined) {
      throw new HeadpondError("unsupported", "there is no key for secrets: `headpond secrets rotate` makes one");
    }
    for (const mount of leadership.mounts()) {
      if (!["plain", "other"].includes(secrets.state(mount))) continue;
      const timeMs = leadership.proposer.nowMs();
      const command = { kind: "seal-mount", mountId: mount.id, options: secrets.sealAgain(mount), timeMs } as const;
      await features.allow(command, signal);
      await leadership.proposer.propose(command).catch((error: unknown) => {
        // Unmounted meanwhile.
        if (!isHeadpondError(error, "not-found")) throw error;
      });
    }
    // Nobody replaces one meanwhile, or his new secret would be overwritten by the old one.
    await leadership.proposer.alone(async (propose) => {
      const old = this.#accessKeys().filter(({ sealed }) => keyOfSealed(sealed) !== keys.id);
      for (let at = 0; at < old.length; at += accessKeysAtOnce) {
        const again = old.slice(at, at + accessKeysAtOnce).map(({ id, sealed }) => {
          const context = accessKeyContext(id);
          return [id, keys.seal(keys.open(sealed, context), context)];
        });
        const sealAgain = Object.fromEntries(again) as Record<string, string>;
        await propose({ kind: "change-access", sealAgain, timeMs: leadership.proposer.nowMs() });
      }
      for (const { setting: key, keyId, again } of hooks.sealed()) {
        if (keyId === keys.id) continue;
        await propose({ kind: "set-setting", key, value: again(), timeMs: leadership.proposer.nowMs() });
      }
    });
  }
}
