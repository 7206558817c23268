/**
 * Secret options of mounts: sealed as the journal keeps them, open for whoever opens the under store. Without a key of the masters (io/crypto/seal.ts) they are kept as
 * they are.
 */

import { isSealed, keyOfSealed } from "../../base/auth/sealed.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { SecretKeys } from "../../io/crypto/seal.ts";
import type { MountRow } from "../../namespace/registry.ts";

const pathsNamedMax = 5;

type Options = Readonly<Record<string, string>>;
type Kept = Pick<MountRow, "path" | "options" | "secretOptions">;

export class MountSecrets {
  readonly #keys: SecretKeys;
  /** By the options as they are kept, which never change. */
  readonly #opened = new WeakMap<Options, Options>();

  constructor(keys: SecretKeys) {
    this.#keys = keys;
  }

  /** Of a new mount: the options as they are to be kept. Throws `invalid` for a value that somebody has found sealed: it would be opened for him. */
  seal({ path, options, secretOptions }: Kept): Options {
    const found = sealedIn(options)[0];
    if (found !== undefined) {
      throw new HeadpondError("invalid", `option ${found} is a sealed text of a journal: give the secret itself`);
    }
    return this.#keys.id === undefined ? options : { ...options, ...this.#sealed(path, options, secretOptions) };
  }

  /** Throws `unsupported` when they are sealed by a key that is not here. */
  open({ path, options }: Pick<Kept, "path" | "options">): Options {
    const sealed = sealedIn(options);
    if (sealed.length === 0) return options;
    let opened = this.#opened.get(options);
    if (opened === undefined) {
      const plain = sealed.map((name) => [name, this.#keys.open(options[name] ?? "", contextOf(path, name))]);
      opened = { ...options, ...(Object.fromEntries(plain) as Options) };
      this.#opened.set(options, opened);
    }
    return opened;
  }

  /** How the secrets of a mount are kept. `other`: sealed by a key that is not the present one. */
  state({ options, secretOptions }: Kept): "none" | "plain" | "other" | "sealed" {
    if (secretOptions.length === 0) return "none";
    const values = secretOptions.map((name) => options[name] ?? "");
    if (!values.every(isSealed)) return "plain";
    const { id } = this.#keys;
    return id !== undefined && values.every((value) => keyOfSealed(value) === id) ? "sealed" : "other";
  }

  /** What whoever starts a master should know of these mounts; undefined: nothing. */
  warning(mounts: readonly Kept[]): string | undefined {
    const known = new Set(this.#keys.ids);
    const isLost = ({ options }: Kept): boolean =>
      sealedIn(options).some((name) => !known.has(keyOfSealed(options[name] ?? "") ?? ""));
    const lost = mounts.filter(isLost).map(({ path }) => path);
    if (lost.length > 0) {
      return `the stores of ${lost.slice(0, pathsNamedMax).join(", ")} cannot be opened by this master: the key of their secrets is not in its secrets.key. \`headpond secrets share\` gives it the keys of the leader`;
    }
    const plain = mounts.filter((mount) => this.state(mount) === "plain").length;
    if (plain === 0) return undefined;
    return `secrets of ${plain} mounts are plain in the journal and its backups: \`headpond secrets rotate\` seals them`;
  }

  /** The secrets of a mount sealed by the present key. Throws as `open`. */
  sealAgain(mount: Kept): Options {
    return this.#sealed(mount.path, this.open(mount), mount.secretOptions);
  }

  #sealed(path: string, options: Options, names: readonly string[]): Options {
    return Object.fromEntries(names.map((name) => [name, this.#keys.seal(options[name] ?? "", contextOf(path, name))]));
  }
}

function sealedIn(options: Options): readonly string[] {
  return Object.keys(options).filter((name) => isSealed(options[name] ?? ""));
}

function contextOf(path: string, name: string): string {
  return `option ${name} of the mount ${path}`;
}
