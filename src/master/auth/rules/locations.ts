/** Rules of the methods for opening files and finding their blocks. */

import { HeadpondError } from "../../../base/errors.ts";
import { isWithin, parsePath, relativePath } from "../../../base/path.ts";
import { type locationMethods, placesMax } from "../../../rpc/master/locations.ts";
import { pathQuery } from "../../../rpc/worker-service.ts";
import { member, node, requireNoHiddenLink, to } from "./callers.ts";
import type { Check, RulesOf } from "./rule.ts";

/** A commit names every file, and the CSI driver mounts what a pod is authorized for. */
const wholeTree: Check<{ readonly path: string }> = {
  ...to("read"),
  allows: (requester, { path }) => {
    if (!requester.may("read", path)) return false;
    requireNoHiddenLink(requester, path);
    return true;
  },
};

export const locationRules: RulesOf<typeof locationMethods> = {
  open: {
    ...to("read"),
    audit: "read",
    workerCertificate: "allow",
    aliases: "custom",
    ticketed: (reply, ticket) => ({
      ...reply,
      ticket: ticket({ read: reply.file.id }, undefined, pathQuery(reply.file.path)),
    }),
  },
  describe: {
    ...member,
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "ignore",
    ticketed: (reply, ticket) => ({
      ...reply,
      ticket: ticket({ read: reply.file.id }, reply.file.path, {
        site: reply.site?.place,
        ...pathQuery(reply.file.path),
      }),
    }),
    asks: (request) => ({ ...request, allPlaces: true }),
    view: (requester) => ({
      show: (reply) => {
        const [file, ...places] = [reply.file, ...(reply.places ?? [])].filter(({ path }) =>
          requester.may("read", path),
        );
        if (file === undefined) {
          throw new HeadpondError("denied", `${requester.caller.name} may not read file version ${reply.file.id}`);
        }
        const { places: _all, sources: _sources, ...rest } = reply;
        return { ...rest, file, ...(places.length === 0 ? {} : { places: places.slice(0, placesMax) }) };
      },
    }),
  },
  manifestEntries: { ...node, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  checkManifest: {
    ...to("read"),
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "pin",
    view: ({ caller: { hidden = [] } }, request) => ({
      show: (reply) => {
        const path = parsePath(request.path);
        const own = hidden.flatMap((link) => (isWithin(link, path) ? relativePath(link, path) : []));
        return reply.links === undefined ? reply : { links: [...reply.links, ...own] };
      },
    }),
  },
  holders: { ...node, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  // A holder can delay changes.
  readLeaseRecalls: { ...node, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  releaseReadLeases: { ...node, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  location: { ...to("read"), audit: "quiet", workerCertificate: "allow", aliases: "pin" },
  workers: { ...member, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  authorize: { ...wholeTree, audit: "quiet", workerCertificate: "allow", aliases: "follow" },
  confirm: { ...to("read"), audit: "quiet", workerCertificate: "allow", aliases: "follow" },
  sharingScopes: {
    allows: (requester, request, state) =>
      member.allows(requester, request, state) && request.paths.every((path) => requester.may("read", path)),
    names: ({ paths }) => `read ${paths.slice(0, 3).join(", ") || "this cluster"}`,
    audit: "quiet",
    workerCertificate: "deny",
    aliases: "ignore",
  },
  // The handlers of these two leave out what the caller may not read.
  unknownPaths: { ...member, audit: "quiet", workerCertificate: "deny", aliases: "ignore" },
  remainingCopies: {
    allows: (requester, { path }) => requester.sees(path),
    names: ({ path }) => `read ${path}`,
    audit: "quiet",
    workerCertificate: "deny",
    aliases: "ignore",
  },
  revision: { ...wholeTree, audit: "read", workerCertificate: "allow", aliases: "custom" },
};
