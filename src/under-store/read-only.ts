/** The write operations of an under store that cannot be changed. Each validates its keys and throws `read-only`. */

import { HeadpondError } from "../base/errors.ts";
import { checkFileKey, checkKey, type ObjectInfo } from "./under-store.ts";

export abstract class ReadOnlyStore {
  readonly #refusal: string;

  /** `refusal` is the message of the error. */
  constructor(refusal: string) {
    this.#refusal = refusal;
  }

  async write(key: string): Promise<ObjectInfo> {
    checkFileKey(key);
    throw this.#readOnly();
  }

  async makeDirectory(key: string): Promise<void> {
    checkKey(key);
    throw this.#readOnly();
  }

  async remove(key: string): Promise<void> {
    checkFileKey(key);
    throw this.#readOnly();
  }

  async removeDirectory(key: string): Promise<void> {
    checkFileKey(key);
    throw this.#readOnly();
  }

  async rename(from: string, to: string): Promise<void> {
    checkFileKey(from);
    checkFileKey(to);
    throw this.#readOnly();
  }

  #readOnly(): HeadpondError {
    return new HeadpondError("read-only", this.#refusal);
  }
}
