/**
 * A preload (`node --import`) that turns a master or worker into a scale model of itself, by changing two constants as
 * its source is loaded. With small blocks a process makes the decisions of a load at 100 Gbit/s while it moves a
 * thousandth of the bytes, so the main thread's share can be measured on a small machine.
 *
 * `SCALE_BLOCK_BYTES` is the block size. `SCALE_RUN_BLOCKS`, if set, replaces every `runBlocksMax`.
 */

import { registerHooks } from "node:module";

const { SCALE_BLOCK_BYTES: blockBytes, SCALE_RUN_BLOCKS: runBlocks } = process.env;

registerHooks({
  load(url, context, nextLoad) {
    const loaded = nextLoad(url, context);
    const { source } = loaded;
    if (source === undefined || source === null || url.includes("/node_modules/")) return loaded;
    let text = typeof source === "string" ? source : new TextDecoder().decode(source);
    text = text.replace(/\b(blockSizeBytesDefault = )4 \* MiB/, `$1${blockBytes}`);
    if (runBlocks !== undefined) text = text.replaceAll(/\b(runBlocksMax(?::| =) )[0-9]+/g, `$1${runBlocks}`);
    return { ...loaded, source: text };
  },
});
