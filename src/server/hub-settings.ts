/** Converts the configuration's `hub` section to the settings that servers and commands resolve model names with. */

import type { Config } from "../base/config.ts";
import { defined } from "../base/defined.ts";
import type { HubSettings } from "../base/models/hub-settings.ts";
import { parsePath } from "../base/path.ts";

export function hubSettingsOf(config: Config): HubSettings {
  const tokenFile = config["hub.tokenFile"];
  return {
    root: config["gateways.hubRoot"],
    path: parsePath(config["hub.path"]),
    endpoint: config["hub.endpoint"] ?? "off",
    allow: [...config["hub.allow"]],
    deny: [...config["hub.deny"]],
    ...defined({ tokenFile }),
  };
}
