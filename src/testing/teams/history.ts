/**
 * Turns a seed into the steps of two teams and an operator, without I/O. Team A has a random stream of its own, and no
 * other step depends on its steps, so any of them can be dropped.
 */

import { Random } from "../../base/random.ts";
import { KiB, MiB } from "../../base/units.ts";
import { type Shards, secret, type Weights, weightsOfA, weightsOfB } from "./pool.ts";

export const workerIds = ["w1", "w2"] as const;
export const publicModel = { path: "/public/base/llm", shards: ["public", "common"] } as const;
/** Team B administers it, and team A may read it. */
export const followedModel = "/public/shared/chat";
/** The third worker joins for the last steps. It has a real disk, because engines need leases. */
export const lateWorker = "w3";

/** The teams' directories. A trusted mount promises true digests, so team A states no others there. */
export const layouts = [
  { name: "one mount", a: "/models/ant", b: `/models/${secret}`, isTrusted: false },
  { name: "a mount each", a: "/ant/models", b: `/${secret}/models`, isTrusted: false },
  { name: "trusted mounts", a: "/ant/models", b: `/${secret}/models`, isTrusted: true },
] as const;
const damages = ["archived", "cut manifest", "cut shard", "lost shard", "flipped bit"] as const;
const statements = ["commitWrite", "complete", "store checksum", "manifest"] as const;

export type Layout = (typeof layouts)[number];
export type Damage = (typeof damages)[number];
export type Version = { readonly path: string; readonly shards: Shards };
export type Copy = Version & { readonly worker: string };

export type StepOfB = Readonly<
  | ({ kind: "publish" | "roll out" | "set alias" | "prune" } & Version)
  | ({ kind: "start" | "read" | "try damaged" } & Copy)
  | { kind: "pin" | "unpin" | "free"; path: string }
  | { kind: "damage"; path: string; damage: Damage }
  | { kind: "change"; by: "session" | "request id" }
  | { kind: "pin shared" | "check shared pin" | "start cold" | "publish followed" | "take turns" }
  | { kind: "follow"; namesTeams: boolean }
>;
export type StepOfA = Readonly<
  | ({ kind: "publish" } & Version)
  | { kind: "use"; path: string; worker: string }
  | { kind: "free"; path: string }
  | { kind: "damage"; path: string; damage: Damage }
  | { kind: "state digest"; path: string; of: Weights; by: (typeof statements)[number]; worker: string }
  | { kind: "call"; field: string; seed: number }
  | { kind: "pin shared" | "leave shared" }
  | { kind: "prefetch"; priority: number }
  | { kind: "follow and crash"; engines: number }
>;
export type StepOfOperator = Readonly<
  | { kind: "evict"; workers: readonly string[] }
  | { kind: "restart" | "add worker" }
  | { kind: "grant" | "revoke"; path: string }
  | {
      kind: "issue token" | "revoke token" | "expire token";
      id: string;
      owner: "a" | "b";
      right: "read" | "write";
      path: string;
    }
>;
export type Step =
  | ({ readonly actor: "A" } & StepOfA)
  | ({ readonly actor: "B" } & StepOfB)
  | ({ readonly actor: "operator" } & StepOfOperator);

export type History = { readonly layout: Layout; readonly tensorBytes: number; readonly steps: readonly Step[] };

export function historyOf(seed: number): History {
  const layout = layouts[seed % layouts.length] as Layout;
  const seeds = new Random(seed);
  const [ofB, ofA] = [new Random(seeds.uint32()), new Random(seeds.uint32())];
  const steps = withStepsOfA(ofA, layout, stepsWithoutA(ofB, layout));
  const last = stepsOnSharedModels(new Random(seeds.uint32()));
  addTokens(new Random(seeds.uint32()), layout, steps);
  steps.push(...last);
  return { layout, tensorBytes: seed % 10 === 0 ? 4 * MiB : 20 * KiB, steps };
}

/** Every history has all of these moves, in a random order. The newest version is always intact. */
function stepsWithoutA(random: Random, layout: Layout): Step[] {
  const steps: Step[] = [];
  const b = (step: StepOfB) => void steps.push({ actor: "B", ...step });
  const operator = (step: StepOfOperator) => void steps.push({ actor: "operator", ...step });
  const model = `${layout.b}/chat`;
  const intact: Version[] = [];
  const counts = { published: 0, rolledOut: 0 };
  const shards = (): Shards => [random.pick(weightsOfB), random.pick(weightsOfB)];
  const copyOf = (version: Version): Copy => ({ ...version, worker: random.pick(workerIds) });
  const start = (version = random.pick(intact)) => b({ kind: "start", ...copyOf(version) });
  const publish = (): void => {
    const [first, second] = shards();
    const base = random.chance(0.5) ? "common" : undefined;
    const frozen = random.chance(0.9) ? (intact.at(-1)?.shards[0] ?? base) : undefined;
    const version: Version = { path: `${model}/v${++counts.published}`, shards: [frozen ?? first, second] };
    intact.push(version);
    b({ kind: "publish", ...version });
  };
  const takeOld = (): Version => {
    if (intact.length < 2) publish();
    return intact.splice(random.between(0, intact.length - 2), 1)[0] as Version;
  };
  /** Equal files are merged when they are loaded. */
  const startPair = (): [Version, Version] => {
    if (intact.length < 2) publish();
    const pair = intact.slice(-2) as [Version, Version];
    for (const version of pair) start(version);
    return pair;
  };
  const twice = (first: () => void, second = first) => {
    const left = [first, second];
    return left.map(() => () => left.shift()?.());
  };
  const granted = random.pick([`${model}/v1`, `${model}/v2`, model, layout.a]);
  let pinned = "";
  const moves = [
    ...twice(() => start(publicModel)),
    ...twice(() => b({ kind: "read", ...copyOf(random.pick([...intact, publicModel])) })),
    ...twice(() => {
      // The master forgets the manifests that it has read.
      if (random.chance(0.5)) operator({ kind: "restart" });
      operator({ kind: "evict", workers: random.chance(0.7) ? workerIds : [random.pick(workerIds)] });
      start();
    }),
    ...twice(
      () => operator({ kind: "grant", path: granted }),
      () => operator({ kind: "revoke", path: granted }),
    ),
    ...twice(() => b({ kind: "change", by: "request id" })),
    () => b({ kind: "change", by: "session" }),
    () => b({ kind: "prune", ...takeOld() }),
    () => {
      b({ kind: "free", path: random.pick(startPair()).path });
      if (random.chance(0.7)) b({ kind: "free", path: model });
    },
    () => {
      const [version, next] = startPair();
      intact.splice(intact.indexOf(version), 1);
      b({ kind: "damage", path: version.path, damage: damageOf(random) });
      // Caches hide damage.
      if (random.chance(0.85)) operator({ kind: "evict", workers: workerIds });
      if (random.chance(0.75)) operator({ kind: "restart" });
      if (random.chance(0.5)) b({ kind: "try damaged", ...copyOf(version) });
      start(next);
    },
  ];
  // These keep files in the caches, which would hide most faults if they came early.
  const protections = [
    ...twice(
      () => {
        pinned = random.pick(intact).path;
        b({ kind: "pin", path: pinned });
      },
      () => b({ kind: "unpin", path: pinned }),
    ),
    () => b({ kind: "set alias", ...random.pick(intact) }),
    ...twice(() => b({ kind: "roll out", path: `${layout.b}/live/v${++counts.rolledOut}`, shards: shards() })),
  ];
  const late = random.shuffle(moves).splice(random.between(moves.length >> 1, moves.length - 2));
  for (const move of [publish, publish, ...moves, ...random.shuffle([...late, ...protections]), start]) move();
  return steps;
}

/** A token that may write separates equal files, which would hide faults, so B gets one only near the end. */
function addTokens(random: Random, layout: Layout, steps: Step[]): void {
  const tokens = [
    { owner: "b", right: "read", from: 0 },
    { owner: "a", right: random.pick(["read", "write"] as const), from: 0 },
    { owner: "b", right: "write", from: Math.floor(0.9 * steps.length) },
  ] as const;
  for (const [number, { from, ...token }] of tokens.entries()) {
    // Team A has no grant there, so its token must give it nothing.
    const path = `${layout.b}/chat/v${random.between(1, 2)}`;
    const step = (kind: "issue token" | "revoke token" | "expire token", id: string): Step => ({
      ...{ actor: "operator", kind, id },
      ...{ ...token, path },
    });
    const at = random.between(from, steps.length);
    steps.splice(at, 0, step("issue token", `t${number}`));
    steps.splice(random.between(at + 1, steps.length), 0, step("revoke token", `t${number}`));
    steps.splice(random.between(from, steps.length), 0, step("expire token", `e${number}`));
  }
}

/** Only archiving leaves the listing as it is, so that the version keeps its shared files. */
function damageOf(random: Random): Damage {
  return random.chance(0.5) ? "archived" : random.pick(damages);
}

/** They come last, because they need the third worker. */
function stepsOnSharedModels(random: Random): Step[] {
  const a = (step: StepOfA): Step => ({ actor: "A", ...step });
  const b = (step: StepOfB): Step => ({ actor: "B", ...step });
  const namesTeams = random.chance(0.5);
  const moves = [
    [
      ...(random.chance(0.5) ? [a({ kind: "pin shared" })] : []),
      b({ kind: "pin shared" }),
      a({ kind: "leave shared" }),
      b({ kind: "check shared pin" }),
    ],
    [
      b({ kind: "follow", namesTeams }),
      b({ kind: "publish followed" }),
      // If all teams count, a majority may reject a version. Team B has two engines.
      a({ kind: "follow and crash", engines: namesTeams ? 3 : 1 }),
      b({ kind: "take turns" }),
    ],
    [a({ kind: "prefetch", priority: random.between(0, 9) }), b({ kind: "start cold" })],
  ];
  return [{ actor: "operator", kind: "add worker" }, ...random.shuffle(moves).flat()];
}

/** Team A acts mostly just before or after a start, on its worker and with its digests. */
function withStepsOfA(random: Random, { a, isTrusted }: Layout, others: readonly Step[]): Step[] {
  const before = others.map((): StepOfA[] => []);
  const add = (at: number, ...steps: StepOfA[]) => before[Math.min(at, others.length - 1)]?.push(...steps);
  const anywhere = () => random.between(0, others.length - 1);
  const starts = others.flatMap((step, at) => (step.kind === "start" ? { ...step, at } : []));
  const coldStarts = starts.filter(({ at }) => others[at - 1]?.kind === "evict");
  for (const path of [`${a}/chat/v1`, `${a}/chat/v2`]) {
    const { at, worker } = random.pick(coldStarts);
    const use = { kind: "use", path, worker } as const;
    // The first path of a content gives it its id.
    const publishedAt = random.chance(0.5) ? 0 : random.between(0, at);
    add(publishedAt, { kind: "publish", path, shards: ["common", random.pick(weightsOfA)] }, use);
    add(at, { kind: "damage", path, damage: damageOf(random) }, use);
  }
  for (const [number, by] of isTrusted ? [] : statements.entries()) {
    const { at, worker, shards } = random.pick(starts);
    const step = { kind: "state digest", path: `${a}/copy${number}/v1`, by, worker } as const;
    add(at + random.between(0, 1), { ...step, of: random.pick(shards) });
    // A digest can replace weights only before their first use, and only a manifest gets its file into a cache.
    if (by === "manifest") add(0, { ...step, path: `${a}/early/v1`, of: "public" });
  }
  add(anywhere(), { kind: "use", path: publicModel.path, worker: random.pick(workerIds) });
  add(random.pick(starts).at + 1, { kind: "free", path: `${a}/chat` });
  const call = (field: string): StepOfA => ({ kind: "call", field, seed: random.uint32() });
  // Most methods are for administrators, so most calls have a field by which one team could reach another.
  for (let count = 0; count < 24; count++) add(anywhere(), call(random.pick(["", "", "path", "path", "id"])));
  for (const [at, step] of others.entries()) {
    if (step.kind === "change")
      add(at, ...(step.by === "session" ? ["sessionId", "origin"] : ["requestId", "requestId"]).map(call));
  }
  return others.flatMap((step, at) => [...(before[at] ?? []).map((own): Step => ({ actor: "A", ...own })), step]);
}
