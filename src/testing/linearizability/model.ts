/** The checker's types: histories, and the interface of a sequential model. */

export type Outcome<Output> =
  | { readonly kind: "returned"; readonly at: number; readonly output: Output }
  /** It may have happened, or may yet. */
  | { readonly kind: "unknown" }
  /** It did not happen and will not. */
  | { readonly kind: "refused" };

export type Operation<Input, Output> = {
  readonly client: string;
  readonly input: Input;
  /**
   * By any clock or counter that all clients share. A call that returns at the time when another is made does not
   * precede it.
   */
  readonly calledAt: number;
  readonly outcome: Outcome<Output>;
};

export interface Model<State, Input, Output> {
  /** Before the first operation, whatever the keys. States are values: `step` makes new ones. */
  readonly initial: State;
  /**
   * The keys that the operation touches. Operations that share a key, directly or transitively, are searched together.
   */
  keysOf(input: Input): readonly string[];
  /**
   * The next state if the operation can return `output` in `state`, else `undefined`. An `output` of `undefined` was
   * not observed: the operation takes effect with any result. Returns `state` itself only if the operation changes
   * nothing in any state in which it has this output, because the search then tries no later place for it.
   */
  step(state: State, input: Input, output: Output | undefined): State | undefined;
  /** Different for states that can ever answer differently. */
  fingerprint(state: State): string;
  describe(input: Input, output: Output | undefined): string;
  /** An effect unique to this operation, if any. An operation that `shows` it proves that this one took effect. */
  makes?(input: Input): string | undefined;
  shows?(input: Input, output: Output): string | undefined;
}
