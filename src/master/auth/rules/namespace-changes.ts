/** Rules of the methods for sessions and changes to the namespace. */

import { fileVersionId, type InodeId } from "../../../base/ids.ts";
import { wholeHubUri } from "../../../base/models/hub-settings.ts";
import { rootPath } from "../../../base/path.ts";
import type { namespaceChangeMethods } from "../../../rpc/master/namespace-changes.ts";
import type { MasterMethods } from "../../../rpc/master-service.ts";
import type { RequestOf } from "../../../rpc/method.ts";
import { administrator, member, seen, to } from "./callers.ts";
import type { Check, RulesOf, WorkerScope } from "./rule.ts";

/** A write in progress, checked at the file's current path. A removed file needs `write` on the root. */
const writtenContent: Check<{ readonly inodeId: InodeId }> = {
  allows: (requester, { inodeId }, { inode }) => requester.may("write", inode(inodeId) ?? rootPath),
  names: ({ inodeId }) => `write file ${inodeId}`,
};

export const namespaceChangeRules: RulesOf<typeof namespaceChangeMethods> = {
  openSession: { ...member, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  keepSession: { ...member, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  closeSession: { ...member, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  create: {
    ...to("write"),
    audit: "change",
    workerCertificate: "allow",
    aliases: "refuse",
    ticketed: (reply, ticket) => {
      const { target, inodeId, contentVersion } = reply;
      if (target === undefined) return reply;
      const subject = { write: fileVersionId(inodeId, contentVersion), mountId: target.mountId, key: target.key };
      return { ...reply, target: { ...target, ticket: ticket(subject) } };
    },
  },
  // The `create` was already audited.
  complete: { ...writtenContent, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  abandon: { ...writtenContent, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  beginWrite: {
    ...to("write"),
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "refuse",
    ticketed: (reply, ticket) => ({
      ...reply,
      ticket: ticket({ write: reply.id, mountId: reply.mountId, key: reply.key }),
    }),
  },
  renewWrite: { ...to("write"), audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  copyWrite: {
    allows: (requester, request) => requester.may("read", request.from) && requester.may("write", request.path),
    names: (request) => `read ${request.from} and write ${request.path}`,
    audit: "change",
    workerCertificate: "deny",
    aliases: "refuse",
  },
  storedObject: { ...to("read"), audit: "read", workerCertificate: "deny", aliases: "ignore" },
  commitWrite: { ...to("write"), audit: "change", workerCertificate: "allow", aliases: "refuse" },
  abortWrite: { ...to("write"), audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  mkdir: { ...to("write"), audit: "change", workerCertificate: "allow", aliases: "refuse" },
  // The target needs no permission: a reader follows the link with its own.
  symlink: { ...to("write"), audit: "change", workerCertificate: "allow", aliases: "refuse" },
  remove: { ...to("write"), audit: "change", workerCertificate: "allow", aliases: "refuse" },
  rename: {
    allows: (requester, request) => requester.may("write", request.from) && requester.may("write", request.to),
    names: (request) => `write ${request.from} and ${request.to}`,
    audit: "change",
    workerCertificate: "allow",
    aliases: "refuse",
  },
  setAttributes: { ...to("write"), audit: "change", workerCertificate: "allow", aliases: "refuse" },
  pin: { ...to("load"), audit: "change", workerCertificate: "deny", aliases: "refuse" },
  ttl: { ...to("write"), audit: "change", workerCertificate: "allow", aliases: "refuse" },
  replicas: { ...to("load"), audit: "change", workerCertificate: "deny", aliases: "refuse" },
  // Under stores are read with the cluster's own credentials, so a mount could bypass the caller's permissions.
  mount: {
    ...administrator,
    // A client tries to mount the Hub when it sees no such mount, and `admin` on the root is not what its user needs.
    names: (request) =>
      request.uri === wholeHubUri ? `mount the Hub at ${request.path}` : administrator.names(request),
    remedy: ({ uri, path }) =>
      uri === wholeHubUri
        ? `an administrator's first use of a Hub model mounts it, and users then need \`read\` or \`load\` below ${path} (headpond access grant)`
        : undefined,
    audit: "change",
    workerCertificate: {
      onlyIf: isMirrorMount,
      remedy: ({ uri }) =>
        uri === wholeHubUri
          ? "give the masters this worker's hub.path, hub.endpoint and hub.tokenFile, or mount the Hub from a master"
          : undefined,
    },
    aliases: "refuse",
  },
  unmount: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "refuse" },
  checkChain: { ...seen, audit: "quiet", workerCertificate: "deny", aliases: "ignore" },
};

/**
 * Whether this is the mount that the Hub mirror creates on first use. The master reads the token file and sends it to
 * the endpoint, so with a token both must be the master's own settings.
 */
function isMirrorMount(
  { path, uri, readOnly, replaces, update, options = {} }: RequestOf<MasterMethods["mount"]>,
  { hub }: WorkerScope,
): boolean {
  if (hub === undefined) return false;
  const { sync: _sync, endpoint, token, ...others } = options;
  const isOwnToken = hub.tokenFile !== undefined && token === `file:${hub.tokenFile}` && endpoint === hub.endpoint;
  const isHub = uri === wholeHubUri && readOnly === true && replaces !== true && update !== true && path === hub.path;
  return isHub && Object.keys(others).length === 0 && (token === undefined || isOwnToken);
}
