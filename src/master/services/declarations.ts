/**
 * Makes the cluster match its configuration: the access settings, and `declared.file`, which the leader keeps reading.
 * Each section has a loop, so that an unreachable store delays no revocation.
 */

import { type DeclaredSource, hasSameFields } from "../../base/declared-state.ts";
import type { EgressBudget } from "../../base/egress/budget.ts";
import { HeadpondError, messageOf } from "../../base/errors.ts";
import { declaredLoopPrefix } from "../../base/status/loops.ts";
import type { JournalMember } from "../../journal/journal.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers } from "../../rpc/server.ts";
import type { AccessService } from "../auth/access-service.ts";
import type { EgressBudgets } from "../egress/budgets.ts";
import { DeclaredSection } from "../policies/declared-section.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";
import type { Term } from "../state/term.ts";
import { DeclaredCopyFollower } from "./declared-copy.ts";
import { DeclaredMounts, type DeclaredMountsDependencies } from "./declared-mounts.ts";
import type { EgressService } from "./egress.ts";

const everyMs = 2000;
const budgetNamesMax = 10_000;

type Dependencies = DeclaredMountsDependencies & {
  readonly id: string;
  readonly members: () => readonly JournalMember[];
  readonly source: DeclaredSource | undefined;
  readonly state: StoredDocumentsParts;
  readonly accessService: Pick<AccessService, "applyConfigured">;
  readonly budgets: Pick<EgressBudgets, "all">;
  readonly egress: Pick<EgressService, "setBudget" | "removeBudget">;
};

export class Declarations {
  readonly #deps: Dependencies;
  /** Tells declared budgets from those of commands, also after they have left the file. */
  readonly #budgetNames: StoredDocuments<{ readonly name: string }>;
  readonly #copy: DeclaredCopyFollower | undefined;
  #observedAtMs = Number.NEGATIVE_INFINITY;

  constructor(dependencies: Dependencies) {
    const { source } = dependencies;
    this.#deps = dependencies;
    this.#copy = source && new DeclaredCopyFollower({ ...dependencies, source });
    this.#budgetNames = new StoredDocuments(dependencies.state, "declared-budget/", budgetNamesMax);
  }

  /** Called on every tick of a standby, which reports its copy to the others. */
  follow(): void {
    const nowMs = this.#deps.clock.monotonicMs();
    if (nowMs - this.#observedAtMs < everyMs) return;
    this.#observedAtMs = nowMs;
    this.#copy?.observe();
  }

  /** Resolves after the first attempt to apply the access settings. */
  async lead(term: Term): Promise<void> {
    const { source, state } = this.#deps;
    // Other leaders may outdate it.
    if (source !== undefined) term.signal.addEventListener("abort", () => (source.current = undefined), { once: true });
    const loop = (name: string, pass: (signal: AbortSignal) => Promise<void>): void =>
      void term.loop(declaredLoopPrefix + name, { everyMs, failingMs: 0 }, pass);
    const [first] = await Promise.allSettled([this.#applyAccess(term.signal)]);
    if (source !== undefined || first.status === "rejected") loop("settings", () => this.#applyAccess(term.signal));
    if (source === undefined) return;
    const mounts = new DeclaredMounts(this.#deps);
    const mountPaths = new DeclaredSection("mount", state, source);
    const quotas = new DeclaredSection("quota", state, source);
    loop("quotas", () => quotas.save());
    loop("mounts", async (signal) => {
      await mountPaths.save();
      await mounts.apply(source.current?.mounts ?? [], signal);
    });
    loop("budgets", async () => source.current && this.#applyBudgets(source.current.budgets));
  }

  /** Refuses changes to declared budgets, which the leader would undo. For a mount it only warns, as scripts repeat those. */
  guard(next: Handlers<MasterMethods>): Handlers<MasterMethods> {
    const { source } = this.#deps;
    const refuseDeclared = (name: string): void => {
      if (source?.current?.budgets.some((budget) => budget.name === name) !== true) return;
      throw new HeadpondError(
        "invalid",
        `the budget ${name} comes from declared.file (\`budgets\` in the Helm chart): change it there`,
      );
    };
    return {
      ...next,
      setEgressBudget: (request, context) => {
        refuseDeclared(request.name);
        return next.setEgressBudget(request, context);
      },
      removeEgressBudget: (request, context) => {
        refuseDeclared(request.name);
        return next.removeEgressBudget(request, context);
      },
      mount: async (request, context) => {
        const reply = await next.mount(request, context);
        if (source?.current?.mounts.some(({ path }) => path === reply.path) !== true) return reply;
        const undone = `the leader restores the options of ${reply.path} from declared.file (\`mounts\` in the Helm chart): change it there`;
        return { ...reply, warning: [reply.warning, undone].filter(Boolean).join("; ") };
      },
    };
  }

  async #applyAccess(signal: AbortSignal): Promise<void> {
    try {
      await this.#copy?.accept(signal);
    } finally {
      await this.#deps.accessService.applyConfigured();
    }
  }

  #applyBudgets(wanted: readonly EgressBudget[]): Promise<void> {
    const names = new Set([...this.#budgetNames.all(), ...wanted].map(({ name }) => name));
    const stored = this.#deps.budgets.all();
    return tryAll(
      Array.from(names, (name) => {
        const [declared, present] = [wanted, stored].map((all) => all.find((budget) => budget.name === name));
        return [`budget ${name}`, () => this.#applyBudget(name, declared, present)];
      }),
    );
  }

  /** The name is stored first and removed last, so that the next leader finishes an interrupted change. */
  async #applyBudget(name: string, declared?: EgressBudget, present?: EgressBudget): Promise<void> {
    const { egress } = this.#deps;
    if (declared === undefined) {
      if (present !== undefined) await egress.removeBudget({ name });
      await this.#budgetNames.change(name, () => undefined);
    } else {
      await this.#budgetNames.change(name, (known) => known ?? { name });
      if (present === undefined || !hasSameFields(present, declared)) await egress.setBudget(declared);
    }
  }
}

/** Runs every step, and then throws one error for those that failed. */
async function tryAll(steps: readonly (readonly [subject: string, step: () => Promise<void>])[]): Promise<void> {
  const problems: string[] = [];
  for (const [subject, step] of steps)
    await step().catch((error: unknown) => problems.push(`${subject}: ${messageOf(error)}`));
  if (problems.length > 0) throw new HeadpondError("invalid", problems.join("; "));
}
