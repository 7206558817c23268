/** `models ls|show|versions`: the state (READY, FILLING, PARTIAL or ABSENT) and use of model versions on workers. */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { LeaseStatus } from "../../base/models/leases.ts";
import { modelLabel } from "../../base/models/model-label.ts";
import { combinedUse, describeProtection, type ModelStatus, type ModelUse } from "../../base/models/model-status.ts";
import { describeSelection } from "../../base/models/selection.ts";
import { egressDomain } from "../../base/place.ts";
import { formatBytes, formatDuration } from "../../base/units.ts";
import { theModel } from "../../client/models/directory.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { modelHelp } from "../core/help.ts";
import { allVersionsPath, knownModelPath } from "../core/hub-path.ts";
import { type ClusterQuery, queryClusters } from "../core/many-clusters.ts";
import type { Column } from "../core/output.ts";
import { modelAtSites, showModelsAtSites, sitesOf } from "../core/site-views.ts";
import { parseCount } from "../fs/list.ts";
import { IdleCopies } from "./idle-copies.ts";
import { addPrune } from "./prune.ts";
import { aliasesOf, listVersions } from "./versions.ts";

/** Holders of leases that `models ls` names in one row. */
const holdersShownMax = 3;
const listedDefault = 1000;

export function addModels({ program, signal }: Commands): void {
  const models = program.command("models").description("Show models and the workers that cache them");
  leaf(models, "ls", "List models, with one row per worker", "headpond models ls /models", { isDefault: true })
    .argument("[path]", "List only the models at or below this path or name")
    .option("--worker <name>", "List only what this worker caches, by id, host or address, the longest unused first")
    .option("--limit <n>", `List at most this many, or \`all\` (default: ${listedDefault})`)
    .option("--after <path>", "Continue a listing after this model")
    .run(signal, (context, flags, word: string | undefined) => {
      const page = { limit: limitOf(flags["limit"], listedDefault), after: flags["after"] as string | undefined };
      const worker = flags["worker"] as string | undefined;
      const idle = new IdleCopies();
      return queryClusters(context, {
        ask: async (one) => {
          const path = word === undefined ? {} : { path: await allVersionsPath(one, word) };
          const { models: found, next } = await one
            .client()
            .modelsPage({ ...path, ...page, worker, withUse: true, signal });
          if (next !== undefined)
            context.output.note(
              `only the first ${found.length} models are listed: add --limit all, or --after ${next}`,
            );
          await idle.check(one, found);
          return withSites(one, found, "path" in path ? path.path : "/");
        },
        show: (list) => showModels(context, list, idle, worker),
        ...picture(context, idle),
      });
    });
  leaf(models, "show", "Show one model's state on each worker", "headpond models show org/name")
    .argument("<path>", modelHelp)
    .run(signal, (context, _flags, word: string) => {
      const idle = new IdleCopies();
      return queryClusters(context, {
        ask: async (one) => {
          const path = await knownModelPath(one, word);
          const model = theModel(await one.client().models({ path, isRecent: true, withUse: true, signal }), path);
          if (model === undefined)
            throw new HeadpondError("not-found", `${path} holds no model: see headpond models ls`);
          await idle.check(one, [model]);
          return (await withSites(one, [model], model.path))[0] ?? model;
        },
        show: (model) => showModels(context, [model], idle),
        ...picture(context, idle),
        rows: (model) => regionsOf([model]),
      });
    });
  leaf(models, "versions", "List a model's versions and their aliases", "headpond models versions acme/chat")
    .argument("[model]", "The model (default: all that have a policy or an alias)")
    .option(
      "--limit <n>",
      `List at most this many old versions, or \`all\` (default: ${listedDefault}; all with --json)`,
    )
    .run(signal, (context, flags, word: string | undefined) =>
      listVersions(context, word, limitOf(flags["limit"], context.output.json ? undefined : listedDefault)),
    );
  addPrune(models, signal);
}

/** Undefined: no limit. */
function limitOf(flag: unknown, otherwise: number | undefined): number | undefined {
  if (typeof flag !== "string") return otherwise;
  return flag.toLowerCase() === "all" ? undefined : parseCount(flag, "--limit");
}

/** Adds `sites` to each model that a site was invited to. */
async function withSites(
  context: Context,
  models: readonly ModelStatus[],
  path: string,
): Promise<readonly ModelStatus[]> {
  const atSites = modelAtSites(await sitesOf(context, path));
  return models.map((model) => {
    const sites = atSites(model);
    return sites.length === 0 ? model : { ...model, sites };
  });
}

/** One table row: a model on all workers of one region. */
type ModelInRegion = {
  readonly model: ModelStatus;
  readonly region: string;
  readonly places: ModelStatus["places"];
};

/** The table for several clusters, sorted so that the rows of one model are adjacent. */
function picture(
  { output, clock }: Context,
  idle: IdleCopies,
): Pick<ClusterQuery<readonly ModelStatus[], ModelInRegion>, "rows" | "columns" | "order"> {
  const readyOf = ({ places }: ModelInRegion): number => places.filter(({ state }) => state === "READY").length;
  return {
    rows: regionsOf,
    order: (a, b) => (a.model.path === b.model.path ? 0 : a.model.path < b.model.path ? -1 : 1),
    columns: [
      { title: "MODEL", value: ({ model }) => modelLabel(model.path) },
      { title: "VERSION", value: ({ model }) => model.version.slice(0, 12) },
      { title: "ALIASES", value: ({ model }) => aliasesOf(model) },
      { title: "SIZE", value: ({ model }) => formatBytes(model.bytes), align: "right" },
      { title: "REGION", value: ({ region }) => region },
      { title: "STATE", value: (row) => output.state(bestState(row.places.map((place) => idle.stateOf(place)))) },
      { title: "READY ON", value: (row) => `${readyOf(row)} of ${row.places.length}`, align: "right" },
      ...useColumns(({ places }: ModelInRegion) => combinedUse(places), clock.wallMs()),
    ],
  };
}

function useColumns<Row>(useOf: (row: Row) => ModelUse, nowMs: number): Column<Row>[] {
  const since = ({ lastUsedMs, protection = [] }: ModelUse): string => {
    if (protection.includes("lease") || protection.includes("open")) return "now";
    return lastUsedMs === undefined
      ? "-"
      : `${formatDuration(Math.max(1, Math.round((nowMs - lastUsedMs) / 1000)) * 1000)} ago`;
  };
  return [
    { title: "LAST USE", dropOrder: 4, value: (row) => since(useOf(row)), align: "right" },
    { title: "PROTECTION", dropOrder: 4, value: (row) => describeProtection(useOf(row)) },
  ];
}

function regionsOf(models: readonly ModelStatus[]): readonly ModelInRegion[] {
  return models.flatMap((model): readonly ModelInRegion[] => {
    const regions = Map.groupBy(model.places, ({ place }) => egressDomain(place));
    if (regions.size === 0) return [{ model, region: "-", places: [] }];
    return [...regions].map(([region, places]) => ({ model, region, places }));
  });
}

/** The best state in a region, since its other workers can fetch from that one. */
function bestState(states: readonly string[]): string {
  return ["READY", "FILLING", "PARTIAL"].find((state) => states.includes(state)) ?? "ABSENT";
}

type Place = Omit<ModelStatus["places"][number], "state"> & { readonly state: string };
type Row = { readonly model: ModelStatus; readonly place: Place | undefined; readonly selection?: string };

function showModels(context: Context, models: readonly ModelStatus[], idle: IdleCopies, worker?: string): void {
  const rows = models.flatMap((model): readonly Row[] =>
    model.places.length === 0
      ? [{ model, place: undefined }]
      : model.places.flatMap((place) => rowsOf(model, { ...place, state: idle.stateOf(place) })),
  );
  if (worker !== undefined) rows.sort((a, b) => (a.place?.lastUsedMs ?? 0) - (b.place?.lastUsedMs ?? 0));
  const isSelected = rows.some(({ selection }) => selection !== undefined);
  const isNamed = models.some(({ aliases }) => aliases !== undefined);
  const isGoverned = models.some(({ policy }) => policy !== undefined);
  const isShown = rows.some(({ place }) => place?.directory !== undefined);
  const isLeased = rows.some(({ place }) => place?.leases !== undefined);
  const isVerifying = rows.some(({ place }) => place?.verifying !== undefined);
  const filesOf = ({ place }: Row): string =>
    place?.directory === undefined ? "-" : `${place.directory}${place.inUse === undefined ? "" : " (in use)"}`;
  context.output.table(
    rows,
    [
      { title: "MODEL", value: ({ model }) => modelLabel(model.path) },
      { title: "VERSION", value: ({ model }) => model.version.slice(0, 12) },
      ...(isNamed ? [{ title: "ALIASES", value: ({ model }: Row) => aliasesOf(model) }] : []),
      ...(isGoverned ? [{ title: "POLICY", dropOrder: 3, value: ({ model }: Row) => model.policy ?? "-" }] : []),
      ...(isSelected ? [{ title: "SELECTION", dropOrder: 5, value: ({ selection = "all" }: Row) => selection }] : []),
      { title: "SIZE", dropOrder: 6, value: ({ model }) => formatBytes(model.bytes), align: "right" },
      { title: "WORKER", value: ({ place }) => place?.worker ?? "-" },
      { title: "STATE", value: ({ place }) => context.output.state(place?.state ?? "ABSENT") },
      ...(isVerifying ? [{ title: "VERIFYING", value: ({ place }: Row) => place?.verifying ?? "-" }] : []),
      { title: "HELD", dropOrder: 4, value: ({ place }) => formatBytes(place?.bytes ?? 0), align: "right" },
      ...useColumns(({ place }: Row) => place ?? {}, context.clock.wallMs()),
      ...(isShown ? [{ title: "FILES", dropOrder: 1, value: filesOf }] : []),
      ...(isLeased ? [{ title: "LEASED BY", dropOrder: 2, value: ({ place }: Row) => holdersOf(place?.leases) }] : []),
    ],
    worker === undefined
      ? "no model is known there: headpond fs ls and headpond load look into the under store"
      : `${worker} caches no such model`,
  );
  showModelsAtSites(context, models);
}

/** One row per complete selection, and one for the whole model unless only selections of it are READY. */
function rowsOf(model: ModelStatus, { selections = [], leases = [], ...place }: Place): Row[] {
  const leasesWhere = (isMeant: (directory: string) => boolean): Pick<Place, "leases"> => {
    const own = leases.filter(({ directory }) => isMeant(directory));
    return own.length === 0 ? {} : { leases: own };
  };
  const selected = selections.map(
    ({ selection, subset: _subset, files: _files, ...status }): Row => ({
      model: { ...model, bytes: status.bytes },
      place: {
        worker: place.worker,
        place: place.place,
        state: "READY",
        ...status,
        ...combinedUse([place]),
        ...(status.directory === undefined && defined({ verifying: place.verifying })),
        ...leasesWhere((directory) => directory === status.directory),
      },
      selection: describeSelection(selection),
    }),
  );
  const others = leasesWhere((directory) => !selections.some((each) => each.directory === directory));
  const isPartial = selections.length > 0 && place.bytes < model.bytes;
  if (isPartial && others.leases === undefined) return selected;
  return [{ model, place: { ...place, ...others, state: isPartial ? "FILLING" : place.state } }, ...selected];
}

function holdersOf(leases: readonly LeaseStatus[] = []): string {
  const holders = [...new Set(leases.map(({ holder }) => holder))];
  const others = holders.length - holdersShownMax;
  return holders.slice(0, holdersShownMax).join("; ") + (others > 0 ? ` and ${others} more` : "") || "-";
}
