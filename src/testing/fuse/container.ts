/** Processes with their own mount and PID namespaces, which have a directory as the bind mount `/mnt`. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { python } from "./mount-namespace.ts";
import type { MountStage, Reader } from "./mount-stage.ts";

/** A container in which `steady-reader.py` runs. */
export type SteadyReader = {
  /** Waits for another round of calls, and fails if any call has failed since the start. */
  assertNoFailure(): Promise<void>;
  stop(): Promise<unknown>;
};

const steadySource = readFileSync(new URL("steady-reader.py", import.meta.url), "utf8");

export function readerInContainer(stage: MountStage, directory: string): Reader {
  return stage.reader(prefixFor(directory));
}

/** `path` is below `/mnt`, and must have this SHA-256. */
export async function readSteadily(
  stage: MountStage,
  directory: string,
  path: string,
  digest: string | undefined,
): Promise<SteadyReader> {
  const command = stage.namespace.start([...prefixFor(directory), ...python(), "-c", steadySource, path]);
  assert.equal(await command.nextLine(), digest);
  return {
    assertNoFailure: async () => assert.deepEqual(JSON.parse(await command.ask()), []),
    stop: () => {
      command.child.stdin?.end();
      return command.ended;
    },
  };
}

function prefixFor(directory: string): string[] {
  const script = 'mount --rbind "$0" /mnt && umount --lazy "$0" && exec "$@"';
  return ["unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-c", script, directory];
}
