/** `run --reload`: checks the command, finds the aliases to follow, leases their first versions, and supervises the engine. */

import { randomUUID } from "node:crypto";
import { hostname } from "node:os";
import { resolve } from "node:path";
import { formatAddress } from "../../../base/address.ts";
import { present } from "../../../base/assert.ts";
import { HeadpondError } from "../../../base/errors.ts";
import { backticked } from "../../../base/shell.ts";
import { parseDurationMs } from "../../../base/units.ts";
import { movingAlias } from "../../../client/models/name-paths.ts";
import { findProgram } from "../../artifacts/engine-process.ts";
import type { Flags } from "../../artifacts/key-flags.ts";
import type { Context } from "../../core/context.ts";
import { resolveModel } from "../../core/hub-path.ts";
import { directoryPlaceholder } from "../engine-command.ts";
import { readEngineConfig } from "../engine-config.ts";
import { installedEngine } from "../engine-key.ts";
import { companionSource, companionsOf, holderOf, mainSource, type Start } from "../engine-models.ts";
import { findWorker } from "../find-worker.ts";
import { noteIfLeaderless } from "../without-masters.ts";
import type { Launch } from "./engine-child.ts";
import { EngineControl } from "./engine-control.ts";
import { FollowedAlias, type HeldVersion } from "./followed-alias.ts";
import { whyNoGate } from "./gate.ts";
import { type HeldModel, holdModel, type Provide } from "./held-model.ts";
import { readStructure } from "./read-structure.ts";
import { Supervisor } from "./supervisor.ts";
import { isListening } from "./vllm-api.ts";
import { readVllmCommand, refusal, type VllmCommand } from "./vllm-command.ts";

const drainMsDefault = 10 * 60_000;

export async function runReloading(
  context: Context,
  flags: Flags,
  word: string,
  argv: readonly string[],
): Promise<number> {
  const { signal } = context;
  const config = readEngineConfig(argv);
  if (config instanceof HeadpondError) throw refusal(config.message);
  const command = readVllmCommand(argv, config, process.env);
  const [drainMs = drainMsDefault, loadMs] = [flags["drainTimeout"], flags["reloadTimeout"]].map((text) =>
    typeof text === "string" ? parseDurationMs(text) : undefined,
  );
  if (loadMs === 0) throw new HeadpondError("invalid", "--reload-timeout must be longer than 0");
  const { address } = command;
  const place = "socketPath" in address ? resolve(address.socketPath) : formatAddress(address);
  if (await isListening(address)) throw refusal(`found another server at ${place}: stop it, or choose another --port`);
  const gate = (await whyNoGate(findProgram(argv[0] ?? ""), argv, process.env)) ?? {
    secret: randomUUID(),
    apiKeys: command.apiKeys,
    // The command to open would reach only one of several gates.
    startsClosed: !command.isSplit,
  };
  if (command.isExposed && typeof gate === "string")
    throw refusal(`cannot keep other hosts from replacing the weights, because ${gate}: pass --host 127.0.0.1`);
  void noteIfLeaderless(
    context,
    "headpond: --reload waits for a leading master: leave it out to start a cached version",
  );
  const worker = await findWorker(context);
  const start: Start = { context, flags, argv, startedMs: 0, worker, holder: holderOf(argv), leases: [] };
  const sources = await sourcesOf(start, command, word);
  await using fixed = new AsyncDisposableStack();
  await using unsupervised = new AsyncDisposableStack();
  const first: HeldVersion[] = [];
  const slots: (HeldModel | number)[] = [];
  for (const source of sources) {
    if (source instanceof FollowedAlias) {
      slots.push(first.length);
      first.push(unsupervised.adopt(await source.fetch((_, work) => work, signal), ({ held }) => held.release()));
    } else slots.push(fixed.adopt(await holdModel(start, source, signal), (held) => held.release()));
  }
  const launchOf = (versions: readonly HeldVersion[]): Launch => {
    const held = slots.map((slot) => (typeof slot === "number" ? present(versions[slot], "a version").held : slot));
    const [main, ...others] = held.map(({ model }) => model);
    return { worker, models: [present(main, "the engine's model"), ...others] };
  };
  const engine = new EngineControl(context, command, { drainMs, loadMs }, gate);
  const name = `${hostname()}:${place.replace(/^127\.0\.0\.1:/, "")}`.slice(0, 300);
  unsupervised.move();
  return await new Supervisor({ context, engine, name, launchOf }, first).run();
}

/** The model, and then its companions. Of these, only adapters can be followed. */
async function sourcesOf(start: Start, command: VllmCommand, word: string): Promise<(FollowedAlias | Provide)[]> {
  const { context, flags, argv } = start;
  const [build] = await installedEngine(findProgram(argv[0] ?? ""), argv).catch(() => [String(flags["engine"])]);
  const isOnCpu = /[+.]cpu$/.test(build ?? "");
  const isNamed = (name: string): boolean => command.trustsCode || argv.some((each) => each.includes(`/${name}`));
  const read = (directory: string) => readStructure(directory, isOnCpu, isNamed);
  const sourceOf = async (written: string, provide: Provide, isMain: boolean): Promise<FollowedAlias | Provide> => {
    const target = await resolveModel(context, written);
    const path = target.name === undefined ? undefined : movingAlias(target);
    const adapters = isMain ? [] : command.adapters.filter((each) => [written, target.name].includes(each.path));
    if (path === undefined || (!isMain && adapters.length === 0)) return provide;
    if (isMain) requireServed(command, [written, target.name ?? written, directoryPlaceholder]);
    else if (!command.mayLoadAdapters && command.obstacle === undefined)
      throw refusal(`needs VLLM_ALLOW_RUNTIME_LORA_UPDATING=1 to follow ${written}: set it, or name a fixed version`);
    return new FollowedAlias(
      start,
      { word: written, path, provide, adapters, ...(isMain && { readStructure: read }) },
      target,
    );
  };
  const sources = [await sourceOf(word, (await mainSource(start, word)).provide, true)];
  for (const companion of companionsOf(flags, word, argv))
    sources.push(await sourceOf(companion.word, (await companionSource(start, companion)).provide, false));
  const followed = sources.find((source) => source instanceof FollowedAlias);
  if (followed === undefined)
    throw refusal(`has no alias to follow in ${word}: write org/name@alias, and see \`headpond alias ls\``);
  await followed.nextTag(undefined, context.signal);
  return sources;
}

/** Otherwise a reload would put the weights into another model. */
function requireServed({ models, hasRevision }: VllmCommand, names: readonly string[]): void {
  if (!models.some((model) => names.includes(model)))
    throw refusal(
      `follows ${names[0]}, but the engine serves another model: write ${backticked`vllm serve ${names[1] ?? ""}`}`,
    );
  if (hasRevision) throw refusal("chooses the version by the alias: remove the engine's --revision");
}
