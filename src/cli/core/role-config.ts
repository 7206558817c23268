/** Loads the configuration of `master`, `worker` and `up`. A setting or option that would have no effect is an error. */

import type { Config } from "../../base/config.ts";
import { type ConfigInput, type LoadedConfig, loadConfig, nodeTlsProblems } from "../../base/config-loader.ts";
import { HeadpondError } from "../../base/errors.ts";
import { withListenFamily } from "../../server/listen-family.ts";
import { type Role, storedForRole, withLastingFiles } from "../../server/stored-tls.ts";
import { readConfigFile } from "./config-file.ts";
import type { Context } from "./context.ts";

/** The configuration file, the environment and `--set`. */
export function configInput({ flags, settings }: Pick<Context, "flags" | "settings">): ConfigInput {
  const file = readConfigFile(flags.config);
  return { file: file?.content, filePath: file?.path, environment: process.env, flags: settings };
}

/** Adds what the role's directories remember. Throws `invalid`. */
export function loadRoleConfig(input: ConfigInput, role: Role, isJoining = false): LoadedConfig {
  const start = { configFile: input.filePath, isJoining };
  const loaded = loadConfig({ ...input, stored: (config) => storedForRole(config, role, start) });
  const problems = [...nodeTlsProblems(loaded.config), ...ineffective(loaded.config, role)];
  if (problems.length > 0) throw new HeadpondError("invalid", `configuration: ${problems.join("; ")}`);
  return { ...loaded, config: withListenFamily(loaded.config) };
}

/**
 * Applies the options by which other commands find the masters. For a worker, `--masters` sets `worker.masters`, and
 * a join token's masters or `HEADPOND_MASTERS` replace its default. Throws `invalid` for the others.
 */
export function loadCommandRoleConfig(
  context: Pick<Context, "flags" | "settings">,
  role: Role,
  token?: { readonly masters: readonly string[] },
): Config {
  const isJoining = token !== undefined;
  const { masters, clusters, cluster } = context.flags;
  const refused = Object.entries({ clusters, cluster, masters: role === "master" ? masters : undefined });
  const [option] = refused.find(([, value]) => value !== undefined) ?? [];
  if (option !== undefined) {
    const remedy = role === "master" ? "use --join to join a cluster" : "use --masters or worker.masters";
    throw new HeadpondError("invalid", `--${option} does not apply to \`headpond ${role}\`: ${remedy}`);
  }
  const input = configInput(context);
  const { config, sources } = loadRoleConfig(input, role, isJoining);
  const fallback =
    sources["worker.masters"] === "default"
      ? token?.masters.join(",") || process.env["HEADPOND_MASTERS"] || undefined
      : undefined;
  const given = masters ?? fallback;
  if (role === "master") return config;
  const flags = { ...input.flags, "worker.masters": given };
  const own = given === undefined ? config : loadRoleConfig({ ...input, flags }, role, isJoining).config;
  return sources["tls.key"] === "stored" ? withLastingFiles(own, input.filePath) : own;
}

/** Security settings that depend on another one, which is missing. */
function ineffective(config: Config, role: Role): string[] {
  const needing = (need: string, isMissing: boolean, ...keys: readonly (keyof Config)[]): string[] =>
    isMissing
      ? keys.filter((key) => config[key] !== undefined).map((key) => `${key} has no effect without ${need}`)
      : [];
  const hasNoTls = config["tls.mode"] === undefined && config["tls.certificate"] === undefined;
  const usesZooKeeper = role === "master" && config["journal.type"] === "zookeeper";
  const at = "journal.zookeeper";
  const isPlain = usesZooKeeper && config[`${at}.tls`] === "off";
  return [
    ...needing("tls.ca, tls.certificate and tls.key", hasNoTls, "tls.serverName", "tls.caKey"),
    ...needing(`${at}.tls: on`, isPlain, `${at}.tlsCa`, `${at}.tlsCertificate`, `${at}.tlsServerName`),
    ...needing(`${at}.auth`, usesZooKeeper && config[`${at}.auth`] === "none", `${at}.user`, `${at}.passwordFile`),
  ];
}
