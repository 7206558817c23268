/** Completes the state of a name that a leader of 0.10.0 has journaled or changed. */

import { abortWindowMsDefault } from "../../base/models/policies.ts";
import { isSameVersion } from "../../base/models/version-identity.ts";
import type { NameState } from "../rollout/state.ts";
import { watchOf } from "../rollout/watch.ts";

/** That leader starts no watch, leaves one behind when it moves the name, and takes the previous version for good. */
export function withWatch<State extends NameState>(state: State): State {
  const { finishing, serving, series, good } = state;
  const watch = isSameVersion(state.watch?.to, serving, series) ? state.watch : undefined;
  if (finishing === undefined || finishing.gates.abortWindowMs !== undefined)
    return watch === state.watch ? state : { ...state, watch };
  return {
    ...state,
    finishing: { ...finishing, gates: { ...finishing.gates, abortWindowMs: abortWindowMsDefault } },
    watch: watch ?? watchOf(finishing),
    good: good ?? (finishing.from && [finishing.from]),
  };
}
