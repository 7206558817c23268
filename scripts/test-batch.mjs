/**
 * Runs the test files named by its arguments in this process, one after another, each as a suite. Loading the product's
 * modules costs more than most unit test files do, and a batch loads them once.
 */

import { after, describe } from "node:test";
import { pathToFileURL } from "node:url";

let isComplete = false;
process.on("exit", () => {
  if (!isComplete) process.exitCode ||= 1;
});

for (const file of process.argv.slice(2)) {
  // The next file is loaded only when this one has ended, because loading blocks the event loop.
  const ended = Promise.withResolvers();
  void describe(file, async () => {
    try {
      await import(pathToFileURL(file).href);
      after(ended.resolve);
    } catch (error) {
      ended.resolve();
      throw error;
    }
  });
  await ended.promise;
}
isComplete = true;
