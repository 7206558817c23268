/** Runs a task for each item, a limited number at a time. */

/**
 * Takes the next item whenever a task has ended. After a failure no further task starts. Running tasks are not
 * cancelled: the first error is thrown when all of them have ended, so the caller can clean up safely.
 */
export async function forEachConcurrently<T>(
  items: Iterable<T>,
  concurrency: number,
  task: (item: T) => Promise<unknown>,
): Promise<void> {
  const remaining = items[Symbol.iterator]();
  const failures: unknown[] = [];
  const work = async (): Promise<void> => {
    try {
      while (failures.length === 0) {
        const next = remaining.next();
        if (next.done === true) return;
        await task(next.value);
      }
    } catch (error) {
      failures.push(error);
    }
  };
  await Promise.all(Array.from({ length: concurrency }, work));
  if (failures.length > 0) throw failures[0];
}
