/** The actions on aliases and their rollouts. */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import { seriesOf } from "../../base/models/model-roots.ts";
import { type RolloutAction, versionText } from "../../base/models/rollouts.ts";
import { isSameVersion } from "../../base/models/version-identity.ts";
import { parsePath } from "../../base/path.ts";
import { isNewer } from "../rollout/holds.ts";
import type { Action } from "./action.ts";
import { address } from "./html.ts";
import { parameter, wholeParameter } from "./view.ts";

const alias: Action = {
  title: "Set alias",
  fields: [{ name: "alias", label: "Alias", example: "prod or acme/chat@prod" }],
  describe: async ({ api, context, query, resolve }) => {
    const target = parsePath(parameter(query, "target"));
    const typed = parameter(query, "alias").trim();
    const name = /^@?[^/@]+$/.test(typed) ? `${seriesOf(target)}@${typed.replace(/^@/, "")}` : typed;
    const path = parsePath((await resolve(name, "alias")).path);
    splitAlias(path);
    return {
      effect: `Points ${path} to ${target}, as soon as that is READY wherever the alias's current version is.`,
      command: ["alias", "set", path, target, "--when-ready"],
      run: async () => {
        await api.setAlias({ path, target, whenReady: true }, context);
        return address("model", { path: target });
      },
    };
  },
};

function onRollout(title: string, action: RolloutAction, effect: string): Action {
  return {
    title,
    describe: async ({ api, context, query }) => {
      const path = parsePath(parameter(query, "alias"));
      const wave = query.has("wave") ? wholeParameter(query, "wave") : undefined;
      return {
        effect: effect.replace("NAME", () => path),
        command: ["rollout", action, path],
        run: async () => {
          await api.changeRollout(
            { path, action, ...defined({ version: query.get("version") ?? undefined, wave }) },
            context,
          );
          return address("rollouts", { q: path });
        },
      };
    },
  };
}

const rollback: Action = {
  title: "Roll back",
  describe: async ({ api, context, query }) => {
    const path = parsePath(parameter(query, "alias"));
    const { series } = splitAlias(path);
    const now = (await api.aliases({ path: series }, context)).aliases.find((each) => each.path === path);
    const { previous: before, serving, rows = [] } = (await api.rollouts({ path }, context)).rollouts[0] ?? {};
    if (before === undefined) throw new HeadpondError("not-found", `${path} has no earlier version`);
    // Only a version that was overwritten in place is identified by its commit.
    const commit = before.path === series && before.commit !== undefined ? { commit: before.commit } : {};
    // A form that is sent twice, or after another switch, must not roll back a second step.
    const ifVersion = query.has("ifVersion") ? wholeParameter(query, "ifVersion") : now?.version;
    if (query.has("to") && query.get("to") !== before.path)
      throw new HeadpondError("version-mismatch", `${path} has moved since this form was opened`);
    const left = [serving, ...rows.map((row) => row.serving)].flatMap((each) =>
      each === undefined || isSameVersion(each, before, series) || isNewer(before, each, series)
        ? []
        : versionText(path, each),
    );
    const rejects = left.length === 0 ? "" : ` Rejects ${[...new Set(left)].join(" and ")}: no policy returns to it.`;
    return {
      effect: `Points ${path} back to ${before.path}${commit.commit === undefined ? "" : ` at ${commit.commit.slice(0, 12)}`}, as soon as that is READY wherever the current version is.${rejects}`,
      command: ["rollback", path],
      bound: ifVersion === undefined ? { to: before.path } : { ifVersion: String(ifVersion) },
      run: async () => {
        await api.setAlias(
          {
            path,
            target: before.path,
            ...commit,
            ...defined({ ifVersion }),
            whenReady: true,
            check: true,
            rollback: true,
          },
          context,
        );
        return address("model", { path: before.path });
      },
    };
  },
};

export const aliasActions: Readonly<Record<string, Action>> = {
  alias,
  rollback,
  promote: onRollout("Promote", "promote", "Approves the running wave of NAME, so that the next one switches."),
  abort: onRollout(
    "Abort",
    "abort",
    "Rejects the version that NAME is rolling out. The clusters that serve it go back.",
  ),
  "retry-rollout": onRollout("Retry", "retry", "Sends the rejected version of NAME through its waves again."),
  pause: onRollout("Pause", "pause", "Keeps policies from moving NAME, here and at the sites. Loads continue."),
  resume: onRollout("Resume", "resume", "Lets policies move NAME again, and sites follow it."),
};
