/** Ends the process if its Node is older than package.json allows. The syntax is that of old versions, so that they can parse it. */

"use strict";

var needed = /[\d.]+/.exec(require("../package.json").engines.node)[0];
var present = process.versions.node.split(".");
var difference = needed.split(".").reduce(function (found, part, i) {
  return found || parseInt(present[i], 10) - Number(part);
}, 0);

if (difference < 0) {
  console.error(
    "headpond needs Node %s or newer, but %s is %s: install a newer one from https://nodejs.org, and put it first on your PATH",
    needed,
    process.execPath,
    process.versions.node,
  );
  process.exit(1);
}
