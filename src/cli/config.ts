/** `config show|check|docs`. */

import { environmentName, type SettingKey, shownSetting } from "../base/config.ts";
import { configurationReference } from "../base/config-reference.ts";
import { type Commands, leaf } from "./core/command.ts";

export function addConfig({ program, signal }: Commands): void {
  const config = program.command("config").description("Show and check the configuration");
  leaf(config, "show", "Show every setting with its value and source", "headpond config show --json").run(
    signal,
    async (context) => {
      const { raw, sources } = context.loadConfig();
      const rows = (Object.keys(sources) as SettingKey[]).map((key) => ({
        key,
        value: shownSetting(key, raw[key]) ?? null,
        source: sources[key],
        environment: environmentName(key),
      }));
      context.output.list(rows, [
        { title: "KEY", value: (row) => row.key },
        {
          title: "VALUE",
          value: (row) =>
            row.value === null ? "-" : typeof row.value === "string" ? row.value : JSON.stringify(row.value),
        },
        { title: "FROM", value: (row) => row.source },
      ]);
    },
  );
  leaf(config, "check", "Validate the configuration", "headpond config check --config headpond.yaml").run(
    signal,
    async (context) => {
      context.loadConfig();
      const file = context.configPath;
      const read = file === undefined ? "no file was found: defaults and the environment alone" : file;
      context.output.message({ ok: true, file: file ?? null }, `the configuration is valid (${read})`);
    },
  );
  leaf(
    config,
    "docs",
    "Print the reference of all settings as Markdown (advanced)",
    "headpond config docs > docs/configuration.md",
  ).run(signal, async (context) => {
    const text = configurationReference();
    context.output.result({ markdown: text }, () => context.output.raw(text));
  });
}
