/** The requests with which `--reload` controls vLLM. They have no timeout of their own, and use no proxy. */

import { once } from "node:events";
import { request as httpRequest, type IncomingMessage } from "node:http";
import { request as httpsRequest } from "node:https";
import { connect } from "node:net";
import { text } from "node:stream/consumers";
import { HeadpondError, ignoring } from "../../../base/errors.ts";
import type { LoraModule, VllmAddress, VllmCommand } from "./vllm-command.ts";

const quotedCharactersMax = 200;

export async function isListening(address: VllmAddress): Promise<boolean> {
  const socket = "socketPath" in address ? connect(address.socketPath) : connect(address);
  const [connected] = await Promise.allSettled([once(socket, "connect")]);
  socket.destroy();
  return connected.status === "fulfilled";
}

export class VllmApi {
  readonly #command: VllmCommand;

  constructor(command: VllmCommand) {
    this.#command = command;
  }

  async checkHealth(signal: AbortSignal): Promise<void> {
    await this.#call("/health", undefined, signal);
  }

  /** Undefined if it lacks the routes of the development mode. */
  async isPaused(signal: AbortSignal): Promise<boolean | undefined> {
    const body = await this.#call("/is_paused", undefined, signal).catch(ignoring("not-found"));
    return body === undefined ? undefined : /"is_paused":\s*true/.test(body);
  }

  /** Resolves when the running requests have finished or were aborted, and the prefix cache is empty. New ones queue. */
  async pause(mode: "wait" | "abort", signal: AbortSignal): Promise<void> {
    await this.#call(`/pause?mode=${mode}`, {}, signal);
  }

  async resume(signal: AbortSignal): Promise<void> {
    await this.#call("/resume", {}, signal);
  }

  async reloadWeights(directory: string, signal: AbortSignal): Promise<void> {
    await this.#call("/collective_rpc", { method: "reload_weights", kwargs: { weights_path: directory } }, signal);
  }

  /** For `/weight_info`, if the engine has it. */
  async setVersion(commit: string, signal: AbortSignal): Promise<void> {
    await this.#call("/update_weight_version", { new_version: commit }, signal).catch(ignoring("not-found"));
  }

  /**
   * With `load_inplace`, both versions would share an id, so that queued requests mix them, and vLLM would read the
   * adapter again for every step. Requests that arrive during the load wait for it.
   */
  async replaceAdapter({ name, is_3d_lora_weight }: LoraModule, directory: string, signal: AbortSignal): Promise<void> {
    await this.#call("/v1/unload_lora_adapter", { lora_name: name }, signal).catch(ignoring("not-found"));
    await this.#call("/v1/load_lora_adapter", { lora_name: name, lora_path: directory, is_3d_lora_weight }, signal);
  }

  async #call(path: string, body: object | undefined, signal: AbortSignal): Promise<string> {
    const { address, isTls, apiKey } = this.#command;
    const headers = { "content-type": "application/json", ...(apiKey && { authorization: `Bearer ${apiKey}` }) };
    // A kept connection might be closed by the server just as it is reused, which would look like a failure.
    const options = { ...address, path, method: body ? "POST" : "GET", headers, signal, agent: false };
    try {
      const response = await new Promise<IncomingMessage>((resolve, reject) => {
        // The server is this process's child, and its certificate is for a public name.
        const request = isTls ? httpsRequest({ ...options, rejectUnauthorized: false }) : httpRequest(options);
        request.on("response", resolve).on("error", reject);
        request.end(body && JSON.stringify(body));
      });
      const answer = await text(response);
      if (response.statusCode === 200) return answer;
      const message = `${path} returned ${response.statusCode}: ${answer.slice(0, quotedCharactersMax)}`;
      throw new HeadpondError(response.statusCode === 404 ? "not-found" : "unavailable", message);
    } catch (error) {
      throw signal.aborted ? signal.reason : error;
    }
  }
}
