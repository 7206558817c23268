/** The TLS duties of a role that has started: remembering the settings. */

import type { Config } from "../../base/config.ts";
import { type Role, rememberTls } from "../core/stored-tls.ts";
import type { Runtime, Served } from "./serve.ts";

/** Call after the start, so that a process that could not lock the directory changes nothing. Closes `served` on failure. */
export async function withTls(served: Served, config: Config, role: Role, _runtime: Runtime): Promise<Served> {
  try {
    rememberTls(config, role);
  } catch (error) {
    await served.close();
    throw error;
  }
  return served;
}
