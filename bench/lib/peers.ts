/** Runs the compared metadata services one after the other. Unavailable ones are skipped with a note. */

import { startAlluxio } from "./alluxio.ts";
import type { BenchmarkContext } from "./benchmark.ts";
import { startEtcd, tunedTimings } from "./etcd.ts";
import { startZooKeeper } from "./zookeeper.ts";

type Note = BenchmarkContext["note"];

const starters = {
  etcd: (directory: string) => startEtcd(directory),
  "etcd-tuned": (directory: string) => startEtcd(directory, tunedTimings),
  zookeeper: (directory: string) => startZooKeeper(directory),
  "alluxio-raft": (directory: string, note: Note) => startAlluxio(directory, note),
  "alluxio-zookeeper": (directory: string, note: Note) => startAlluxio(directory, note, "zookeeper"),
};

type PeerName = keyof typeof starters;
type Started<Name extends PeerName> = NonNullable<Awaited<ReturnType<(typeof starters)[Name]>>>;

export async function withEachPeer<Name extends PeerName>(
  { size, note }: Pick<BenchmarkContext, "size" | "note">,
  directory: string,
  names: readonly Name[],
  use: (peer: Started<Name>, name: Name) => Promise<void>,
): Promise<void> {
  for (const name of names) {
    if (isAlluxio(name) && size === "smoke") {
      note(`${name} is left out of smoke runs`);
      continue;
    }
    note(`${name}: starting`);
    const peer = (await starters[name](directory, note)) as Started<Name> | undefined;
    if (peer === undefined) {
      note(`${name} skipped: it cannot be had here`);
      continue;
    }
    try {
      await use(peer, name);
    } finally {
      await peer.close();
    }
  }
}

/** It takes most of a minute to start and to warm up, and half a minute for each failover. */
export function isAlluxio(name: PeerName): boolean {
  return name.startsWith("alluxio");
}
