/** The requests with which `--reload` controls vLLM. They have no timeout of their own, and use no proxy. */

import { once } from "node:events";
import { request as httpRequest, type IncomingMessage } from "node:http";
import { request as httpsRequest } from "node:https";
import { connect } from "node:net";
import { text } from "node:stream/consumers";
import { HeadpondError, ignoring } from "../../../base/errors.ts";
import { parseScore, type Score, type ScoreUse, scoringRequests } from "./scores.ts";
import type { LoraModule, VllmAddress, VllmCommand } from "./vllm-command.ts";

const quotedCharactersMax = 200;
/** The gate keeps requests with this query out of the access log. */
const quietly = "?headpond";

export async function isListening(address: VllmAddress): Promise<boolean> {
  const socket = "socketPath" in address ? connect(address.socketPath) : connect(address);
  const [connected] = await Promise.allSettled([once(socket, "connect")]);
  socket.destroy();
  return connected.status === "fulfilled";
}

export class VllmApi {
  readonly #command: VllmCommand;
  /** With it, a request passes the gate. */
  readonly #secret: string;

  constructor(command: VllmCommand, secret: string) {
    this.#secret = secret;
    this.#command = command;
  }

  async checkHealth(signal: AbortSignal): Promise<void> {
    await this.#call("/health", undefined, signal);
  }

  /** The version of vLLM, or empty. */
  async release(signal: AbortSignal): Promise<string> {
    return /"version":\s*"([^"]*)"/.exec((await this.#send("/version", undefined, signal)).answer)?.[1] ?? "";
  }

  /** A command of headpond_gate.py. Undefined if the engine has no gate. */
  async gate(command: "status" | "hold" | "close" | "cut" | "open" | "refuse" | "stop", signal: AbortSignal) {
    const body = await this.#call(`/headpond/${command}${quietly}`, {}, signal).catch(ignoring("not-found"));
    return body === undefined ? undefined : (JSON.parse(body) as Readonly<Record<"calls" | "readers", number>>);
  }

  /** Of the model or an adapter. A string says why there is none. */
  async score(use: ScoreUse, model: string | undefined, signal: AbortSignal): Promise<Score | string> {
    const failures: string[] = [];
    const requests = scoringRequests(use);
    for (const [path, body] of Object.entries(requests)) {
      const { status, answer } = await this.#send(path, { ...body, model }, signal);
      const score = parseScore(status, answer);
      if (score !== undefined) return score;
      if (status !== 404) failures.push(describe(path, status, answer));
    }
    return failures[0] ?? `the engine has neither ${Object.keys(requests).join(" nor ")}`;
  }

  /** Undefined if it lacks the routes of the development mode. */
  async isPaused(signal: AbortSignal): Promise<boolean | undefined> {
    const body = await this.#call(`/is_paused${quietly}`, undefined, signal).catch(ignoring("not-found"));
    return body === undefined ? undefined : /"is_paused":\s*true/.test(body);
  }

  /** Resolves when the running requests have finished or were aborted, and the prefix cache is empty. */
  async pause(mode: "wait" | "abort", signal: AbortSignal): Promise<void> {
    await this.#call(`/pause?mode=${mode}`, {}, signal).catch(ignoring("not-found"));
  }

  async resume(signal: AbortSignal): Promise<void> {
    await this.#call("/resume", {}, signal).catch(ignoring("not-found"));
  }

  async reloadWeights(directory: string, signal: AbortSignal): Promise<void> {
    await this.#call("/collective_rpc", { method: "reload_weights", kwargs: { weights_path: directory } }, signal);
  }

  /** Sets every parameter of the model to zero. */
  async eraseWeights(signal: AbortSignal): Promise<void> {
    await this.#call("/weight_checker", { action: "reset" }, signal);
  }

  /** By rank and parameter. Empty if the engine computes none. */
  async checksums(signal: AbortSignal): Promise<Readonly<Record<string, string>>> {
    const body = await this.#call("/weight_checker", { action: "checksum" }, signal).catch(ignoring("not-found"));
    return (JSON.parse(body ?? "{}") as { checksums?: Record<string, string> }).checksums ?? {};
  }

  /** For `/weight_info`, if the engine has it. */
  async setVersion(commit: string, signal: AbortSignal): Promise<void> {
    await this.#call("/update_weight_version", { new_version: commit }, signal).catch(ignoring("not-found"));
  }

  /** With `load_inplace`, vLLM would read the adapter again for every step. */
  async replaceAdapter({ name, is_3d_lora_weight }: LoraModule, directory: string, signal: AbortSignal): Promise<void> {
    await this.unloadAdapter(name, signal);
    await this.#call("/v1/load_lora_adapter", { lora_name: name, lora_path: directory, is_3d_lora_weight }, signal);
  }

  async unloadAdapter(name: string, signal: AbortSignal): Promise<void> {
    await this.#call(`/v1/unload_lora_adapter${quietly}`, { lora_name: name }, signal).catch(ignoring("not-found"));
  }

  async #call(path: string, body: object | undefined, signal: AbortSignal): Promise<string> {
    const { status, answer } = await this.#send(path, body, signal);
    if (status === 200) return answer;
    throw new HeadpondError(status === 404 ? "not-found" : "unavailable", describe(path, status, answer));
  }

  async #send(path: string, body: object | undefined, signal: AbortSignal) {
    const { address, isTls, apiKeys } = this.#command;
    const [apiKey] = apiKeys;
    const headers = {
      "content-type": "application/json",
      "x-headpond-gate": this.#secret,
      ...(apiKey && { authorization: `Bearer ${apiKey}` }),
    };
    // A kept connection might be closed by the server just as it is reused, which would look like a failure.
    const options = { ...address, path, method: body ? "POST" : "GET", headers, signal, agent: false };
    try {
      const response = await new Promise<IncomingMessage>((resolve, reject) => {
        // The server is this process's child, and its certificate is for a public name.
        const request = isTls ? httpsRequest({ ...options, rejectUnauthorized: false }) : httpRequest(options);
        request.on("response", resolve).on("error", reject);
        request.end(body && JSON.stringify(body));
      });
      return { status: response.statusCode ?? 0, answer: await text(response) };
    } catch (error) {
      throw signal.aborted ? signal.reason : error;
    }
  }
}

function describe(path: string, status: number, answer: string): string {
  return `${path} returned ${status}: ${answer.slice(0, quotedCharactersMax)}`;
}
