/** The user's Hugging Face token. */

import { readFileSync } from "node:fs";
import { homedir } from "node:os";
import { parseAuthorization } from "../../io/http/shown-tokens.ts";

/** Finds the token as huggingface_hub does: `HF_TOKEN`, else the file of `hf auth login`. */
export function userHubToken(environment: NodeJS.ProcessEnv): string | undefined {
  const { HF_TOKEN, HUGGING_FACE_HUB_TOKEN, HF_TOKEN_PATH, HF_HOME, XDG_CACHE_HOME } = environment;
  let text = (HF_TOKEN || HUGGING_FACE_HUB_TOKEN || "").trim();
  try {
    const home = HF_HOME || `${XDG_CACHE_HOME || `${homedir()}/.cache`}/huggingface`;
    text ||= readFileSync(HF_TOKEN_PATH || `${home}/token`, "utf8").trim();
  } catch {
    return undefined;
  }
  // `HF_TOKEN` may hold a token of this cluster as well, which must not reach the Hub.
  return parseAuthorization({ authorization: `Bearer ${text}` }).hub;
}
