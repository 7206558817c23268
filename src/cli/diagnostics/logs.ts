/** `logs level`: shows or temporarily changes the log level of running masters and workers. */

import { HeadpondError } from "../../base/errors.ts";
import { formatDuration, parseDurationMs } from "../../base/units.ts";
import { type LogLevelChange, type LogLevelStatus, logLevelDurationMaxMs } from "../../rpc/diagnostics-schemas.ts";
import { askMasters } from "../core/ask-masters.ts";
import { type Commands, exitCodeOf, leaf } from "../core/command.ts";
import type { Output } from "../core/output.ts";
import { type Answer, askNodes, namedNodes, withShortTimeout } from "./nodes.ts";

const levels = ["debug", "info", "warn", "error", "reset"] as const;
const durationDefault = "1h";

export function addLogs({ program, signal }: Commands): void {
  const logs = program.command("logs").description("Control the logs of running masters and workers");
  leaf(
    logs,
    "level",
    "Show or change the log level without a restart",
    "headpond logs level debug --for 15m --node m1",
    {
      details:
        "A node returns to its configured level after --for, or when it restarts. Needs the admin permission on /. Exits with code 5 if some nodes did not answer.",
    },
  )
    .argument("[level]", "debug, info, warn or error; reset for the configured level")
    .argumentLike(/^(debug|info|warn|error|reset)$/)
    .option("--for <duration>", `How long the level lasts, at most 7d (default: ${durationDefault})`)
    .option("--node <names...>", "Only these masters and workers, by id, host or address (default: all)")
    .run(signal, async (given, flags, level: string | undefined) => {
      const words = flags["node"] as readonly string[] | undefined;
      // In `--node m1 debug`, the option has taken the level too.
      const endsWithLevel = level === undefined && levelOf(words?.slice(1).at(-1)) !== undefined;
      const change = parseChange(endsWithLevel ? words?.at(-1) : level, flags["for"] as string | undefined);
      const ids = endsWithLevel ? words?.slice(0, -1) : words;
      const answers = await withShortTimeout(given, async (context) => {
        const status = await askMasters(context);
        const nodes = ids === undefined ? status : namedNodes(status, ids);
        return askNodes(context, status, { nodes, change, ask: (node, options) => node.logLevel(options) });
      });
      print(given.output, answers);
      const errors = answers.flatMap((answer) => ("error" in answer ? [answer.error] : []));
      return errors.length === 0 ? 0 : errors.length < answers.length ? 5 : exitCodeOf(errors[0]);
    });
}

function levelOf(word: string | undefined): (typeof levels)[number] | undefined {
  return levels.find((each) => each === word?.trim().toLowerCase());
}

function parseChange(word: string | undefined, duration: string | undefined): LogLevelChange | undefined {
  const level = levelOf(word);
  if (word !== undefined && level === undefined) {
    throw new HeadpondError("invalid", `${JSON.stringify(word)} is not a log level: use ${levels.join(", ")}`);
  }
  if (duration !== undefined && (level === undefined || level === "reset")) {
    throw new HeadpondError("invalid", "--for needs a level, e.g. `headpond logs level debug --for 15m`");
  }
  if (level === undefined) return undefined;
  const durationMs = Math.ceil(parseDurationMs(duration ?? durationDefault));
  if (durationMs >= 1 && durationMs <= logLevelDurationMaxMs) return { level, durationMs };
  throw new HeadpondError(
    "invalid",
    `--for ${duration}: must be above 0 and at most 7d; set log.level to keep a level`,
  );
}

function print(output: Output, answers: readonly Answer<LogLevelStatus>[]): void {
  const rows = answers.map((answer) =>
    "value" in answer ? { id: answer.id, role: answer.role, ...answer.value } : answer,
  );
  output.list(rows, [
    { title: "NODE", value: (row) => row.id },
    { title: "ROLE", value: (row) => row.role },
    { title: "LEVEL", value: (row) => ("error" in row ? "unknown" : row.level) },
    {
      title: "",
      value: (row) => {
        if ("error" in row) return `${row.error.message} (${row.error.code})`;
        return row.revertsInMs === undefined ? "" : `back to ${row.configured} in ${formatDuration(row.revertsInMs)}`;
      },
    },
  ]);
}
