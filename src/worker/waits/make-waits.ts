/** Builds what finds the reads that wait, and why. */

import { ReadWaits } from "../../io/read-waits.ts";
import { Bottleneck } from "../bottleneck.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { FetchingParts } from "../fetch/make-fetching.ts";
import type { PeeringParts } from "../fetch/make-peering.ts";
import type { LoadParts } from "../loads/make-loads.ts";
import type { WorkerContext } from "../options.ts";
import type { OriginParts } from "../origin/make-origin.ts";
import type { VerificationParts } from "../verify/make-verification.ts";
import { ReadCauses, type ReadFailures } from "./causes.ts";
import { WaitingReaders } from "./waiting-readers.ts";

export type WaitParts = ReturnType<typeof makeWaits>;

type Needed = {
  readonly peering: PeeringParts;
  readonly origin: OriginParts;
  readonly fetching: FetchingParts;
  readonly verification: VerificationParts;
  readonly loading: LoadParts;
  readonly failures: ReadFailures;
};

export function makeWaits(context: WorkerContext, parts: Needed) {
  const { members, control: http } = parts.peering;
  const { origins } = parts.origin;
  const { fetcher } = parts.fetching;
  const { digests } = parts.verification;
  const { spans } = parts.loading;
  const { failures } = parts;
  const { clock, cache, hubRoot, links } = context;
  const bottleneck = makeBottleneck(context, fetcher);
  const hasLeader = (): boolean => links.inCharge() !== undefined;
  const limit = () => bottleneck?.limit();
  const causes = new ReadCauses({ clock, cache, fetcher, digests, origins, failures, members, http, hasLeader, limit });
  const readers = new WaitingReaders({ clock, causes, hasLeader, hubRoot });
  const waits = new ReadWaits(clock, spans?.observing(readers) ?? readers);
  if (spans !== undefined) spans.waits = waits;
  return { causes, readers, waits, failures, bottleneck };
}

function makeBottleneck({ clock, machine, metrics }: WorkerContext, fetcher: Fetcher): Bottleneck | undefined {
  if (machine === undefined) return undefined;
  return new Bottleneck({
    clock,
    machine,
    movedBytes: () => metrics.receivedBytes + metrics.peerOut.totalBytes + metrics.served.totalBytes,
    waitsForDisk: () => fetcher.waitsForDisk,
    readsOrigin: () => fetcher.readsOrigin,
  });
}
