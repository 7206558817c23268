/** Starts the program: what was built (dist), or in a checkout the sources. */

"use strict";

const { existsSync, mkdirSync } = require("node:fs");
const nodeModule = require("node:module");
const { homedir } = require("node:os");
const { dirname, join } = require("node:path");
const { pathToFileURL } = require("node:url");

const root = dirname(__dirname);
const sources = join(root, "src", "cli", "main.ts");
const built = join(root, "dist", "cli", "main.js");

// libuv's threads serve all files. Its default of four leaves a fast disk half idle, and in a server hanging file:// stores
// can take 192 (src/io/disk/foreign-calls.ts). Takes effect only before the first use.
process.env.UV_THREADPOOL_SIZE ??= ["master", "worker", "up"].includes(process.argv[2]) ? "208" : "80";

cacheCompiledCode();
// The cache is written when a process exits, but a server may be killed instead.
setTimeout(() => nodeModule.flushCompileCache(), 10_000).unref();
// Stack traces name the sources that the few files of the program were built from; at a price, for Node reads the maps at the first
// connection that fails. NODE_OPTIONS=--enable-source-maps asks for them, too.
if (process.argv.some((word) => word === "-v" || word === "--verbose")) {
  nodeModule.setSourceMapsSupport(true, { nodeModules: true });
}
import(pathToFileURL(existsSync(sources) ? sources : built).href);

/**
 * What was compiled for one start serves the next ones: half of the time of a command. Not in the common temporary directory,
 * where others could put code for us. Without a writable home nothing is kept, and nothing is lost.
 */
function cacheCompiledCode() {
  const { NODE_COMPILE_CACHE, NODE_V8_COVERAGE, XDG_CACHE_HOME } = process.env;
  if (NODE_COMPILE_CACHE !== undefined || NODE_V8_COVERAGE !== undefined) return;
  try {
    let directory = XDG_CACHE_HOME || join(homedir(), ".cache");
    // One by one: given a whole path that nobody can make, Node never comes back.
    for (const name of ["", "headpond", "compiled"]) {
      directory = join(directory, name);
      if (!existsSync(directory)) mkdirSync(directory, 0o700);
    }
    nodeModule.enableCompileCache(directory);
  } catch {
    // No home, or none that we may write to.
  }
}
