/**
 * Steps of a secret key rotation (docs/operations/security.md): report keys, generate one, transfer wrapped keys between masters
 * so that the client cannot read them, and re-encrypt the secrets of mounts, access keys, webhooks and a site. Every step can
 * be repeated.
 */

import { keyOfSealed } from "../../base/auth/sealed.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { newSecretKey, parseSecretKeys, type SecretKey, type SecretKeys, secretKeyId } from "../../io/crypto/seal.ts";
import { pack, Receiver } from "../../io/crypto/wrapped-key.ts";
import type { SecretKeysReport, SecretKeysRequest } from "../../rpc/master/administration.ts";
import { accessKeyContext } from "../auth/access.ts";
import type { HookStore } from "../hooks/hook-store.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { MountSecrets } from "../state/mount-secrets.ts";

/** Access keys per command. */
const accessKeysAtOnce = 500;

export type SecretServiceDependencies = {
  readonly keys: SecretKeys;
  readonly secrets: MountSecrets;
  readonly hooks: Pick<HookStore, "sealed">;
  /** A site's credential. */
  readonly home: Pick<HookStore, "sealed">;
  readonly leadership: Leadership;
};

export class SecretService {
  readonly #deps: SecretServiceDependencies;
  readonly #receiver = new Receiver();

  /** The cluster's first key, until `use`. In the key file it would be active before other masters have it. */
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
        // Catch up with re-encryption that the leader has committed.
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
    const { keys, secrets, leadership, hooks, home } = this.#deps;
    // A site's credential counts as the secret of one more mount.
    const states = [
      ...leadership.mounts().map((mount) => secrets.state(mount)),
      ...home.sealed().map(({ keyId }) => (keyId === undefined ? "plain" : keyId === keys.id ? "sealed" : "other")),
    ];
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

  /** S3 access keys. Their secrets are stored because signatures cannot be verified without them. */
  #accessKeys(): { readonly id: string; readonly sealed: string }[] {
    const { credentials } = this.#deps.leadership.namespace.policy;
    return [...credentials.values()].flatMap(({ id, sealed }) => (sealed === undefined ? [] : [{ id, sealed }]));
  }

  /** Deleting a key that is still in use would lose the secrets that it encrypts. */
  #checkSealed(): void {
    const { sealedByOthers, accessKeysByOthers = 0, hooksByOthers = 0 } = this.#report();
    if (sealedByOthers + accessKeysByOthers + hooksByOthers === 0) return;
    throw new HeadpondError(
      "not-empty",
      `secrets of ${sealedByOthers} mounts, ${accessKeysByOthers} access keys and ${hooksByOthers} webhooks are sealed by an older key: run \`headpond secrets seal\` to encrypt them with the active one`,
    );
  }

  async #seal(signal: AbortSignal): Promise<void> {
    const { keys, secrets, leadership, hooks, home } = this.#deps;
    leadership.requireLeader();
    if (keys.id === undefined) {
      throw new HeadpondError("unsupported", "there is no key for secrets: `headpond secrets rotate` makes one");
    }
    for (const mount of leadership.mounts()) {
      if (!["plain", "other"].includes(secrets.state(mount))) continue;
      const timeMs = leadership.proposer.nowMs();
      const command = { kind: "seal-mount", mountId: mount.id, options: secrets.sealAgain(mount), timeMs } as const;
      signal.throwIfAborted();
      await leadership.proposer.propose(command).catch((error: unknown) => {
        // Unmounted meanwhile.
        if (!isHeadpondError(error, "not-found")) throw error;
      });
    }
    // Exclusive, so that a concurrently replaced secret is not overwritten with the old one.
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
      for (const { setting: key, keyId, again } of [...hooks.sealed(), ...home.sealed()]) {
        if (keyId === keys.id) continue;
        await propose({ kind: "set-setting", key, value: again(), timeMs: leadership.proposer.nowMs() });
      }
    });
  }
}
