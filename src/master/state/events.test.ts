import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../../base/path.ts";
import type { Command } from "../../namespace/command.ts";
import { encodeCommand } from "../../namespace/command-codec.ts";
import { Namespace } from "../../namespace/namespace.ts";
import { MemoryStore } from "../../testing/memory/memory-store.ts";
import { EventLog } from "./events.ts";

function start() {
  const namespace = new Namespace({ store: new MemoryStore(), backgroundFlush: false });
  const events = new EventLog({ namespace });
  const apply = (command: Command): void => {
    const index = namespace.applied.index + 1;
    namespace.apply([{ index, term: 1, payload: encodeCommand(command) }]);
  };
  const mkdir = (path: string): void =>
    apply({
      ...{ kind: "mkdir", path: path as Path, recursive: true, exclusive: false, attributes: {}, timeMs: 1 },
      ...{ mode: 0o755, owner: "", group: "" },
    });
  return { namespace, events, apply, mkdir };
}

test("a result about a directory stays valid until something changes there, or at an unknown path", () => {
  const { namespace, events, apply, mkdir } = start();
  const models = "/models" as Path;
  mkdir("/models/a");
  const { index } = namespace.applied;
  apply({ kind: "reclaim", limit: 100, timeMs: 2 });
  mkdir("/elsewhere/deep");
  assert.ok(events.changes.isUnchanged(models, index));
  apply({ kind: "remove", path: "/elsewhere" as Path, recursive: true, timeMs: 3 });
  assert.ok(events.changes.isUnchanged(models, index));
  apply({ kind: "reclaim", limit: 100, timeMs: 4 });
  assert.ok(!events.changes.isUnchanged(models, index), "files with the same bytes may be called otherwise now");
  const later = namespace.applied.index;
  assert.ok(events.changes.isUnchanged(models, later));
  mkdir("/models/b");
  assert.ok(!events.changes.isUnchanged(models, later));
});

test("a removed directory still counts as changed after a thousand other removals", () => {
  const { namespace, events, apply, mkdir } = start();
  for (const path of ["/kept", "/models/v0/returns", "/models/v0/lost", "/models/v1"]) mkdir(path);
  const { index } = namespace.applied;
  for (let version = 0; version < 1000; version++) {
    mkdir(`/models/v${version}`);
    apply({ kind: "remove", path: `/models/v${version}` as Path, recursive: true, timeMs: 2 });
    assert.ok(events.changes.isUnchanged("/kept" as Path, index));
  }
  mkdir("/models/v0/returns");
  for (const path of ["/models", "/models/v0", "/models/v0/returns", "/models/v0/lost", "/models/v1"] as Path[]) {
    assert.ok(!events.changes.isUnchanged(path, index), path);
    assert.ok(events.changes.isUnchanged(path, namespace.applied.index), path);
  }
});
