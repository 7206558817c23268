/** Picks the thread of a pool that has the lowest load, the first one on a tie. Undefined if the pool is empty. */
export function leastBusy<Thread extends { readonly load: number }>(threads: readonly Thread[]): Thread | undefined {
  let least = threads[0];
  for (const thread of threads) if (thread.load < (least as Thread).load) least = thread;
  return least;
}
