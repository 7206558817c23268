/** `npm run quickstart`: installs what is missing, then runs the quickstart. */

import { run } from "./run.mjs";

run("src/testing/quickstart/quickstart.ts", process.argv.slice(2));
