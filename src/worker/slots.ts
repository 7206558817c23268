/** The priorities with which a worker's reads take slots: readers go before load jobs. */

import type { Priority } from "../base/slots.ts";

export { type Priority, readerPriority } from "../base/slots.ts";

/** Load jobs are 1 (priority 9) to 10 (priority 0). */
export function loadPriority(priority: number): Priority {
  return 10 - Math.min(9, Math.max(0, priority));
}

/** For blocks that a reader will soon want: behind those that it waits for, and with the most urgent loads. */
export const aheadOfReaderPriority = loadPriority(9);
