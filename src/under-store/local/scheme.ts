/** The URI and the options of `file://` mounts. */

import { HeadpondError } from "../../base/errors.ts";
import { foreignDisk } from "../../io/disk/foreign-calls.ts";
import { refuseOwnMount } from "../../io/fuse/own-mounts.ts";
import type { Opening, Scheme } from "../scheme.ts";
import { shownUri } from "../scheme.ts";
import type { UnderStore } from "../under-store.ts";
import { LocalUnderStore } from "./local.ts";

export const fileScheme: Scheme = {
  options: { links: "text", changeTimeSince: "text" },
  // The result is parsed again, so a percent sign in a name must be escaped.
  normalise: (uri) => `file://${parseFileUri(uri).replaceAll("%", "%25")}`,
  open: openLocal,
};

async function openLocal({ uri, options, random, dependencies }: Opening): Promise<UnderStore> {
  const { disk, logger } = dependencies;
  const links = options.oneOf("links", ["inside", "all"], "inside");
  const since = options.text("changeTimeSince") ?? "never";
  if (!/^(?:never|\d{1,15})$/.test(since)) {
    throw new HeadpondError("invalid", `option changeTimeSince is ${since}: write never, or milliseconds since 1970`);
  }
  const changeTimeSinceMs = since === "never" ? undefined : Number(since);
  const root = parseFileUri(uri);
  refuseOwnMount(root, "a file:// store");
  return LocalUnderStore.open({ root, links, changeTimeSinceMs, disk: foreignDisk(disk, root), random, logger });
}

/** `file:///a/b%20c` → `/a/b c`. */
export function parseFileUri(uri: string): string {
  const path = uri.slice("file://".length);
  if (!path.startsWith("/")) {
    throw new HeadpondError("invalid", `${shownUri(uri)} is not absolute: write file:///directory, with three slashes`);
  }
  const decoded = decodePart(uri, path);
  const names = decoded.split("/").filter((name) => name !== "" && name !== ".");
  if (names.includes("..") || decoded.includes("\0")) {
    throw new HeadpondError("invalid", `${shownUri(uri)}: the path must not have .. or NUL in it`);
  }
  return `/${names.join("/")}`;
}

function decodePart(uri: string, text: string): string {
  try {
    return decodeURIComponent(text);
  } catch (error) {
    throw new HeadpondError("invalid", `${shownUri(uri)}: % must be followed by two hexadecimal digits of UTF-8`, {
      cause: error,
    });
  }
}
