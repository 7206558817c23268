/**
 * Limits the callers of the RPC port that have no client certificate while TLS is required. The listener admits them
 * while access control is on, so that a user's token is enough. It is not enough to act as a node, or to get keys.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { MutualTls } from "../../io/tls/mutual-tls.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import type { Handlers } from "../../rpc/server.ts";
import type { Access } from "./access.ts";
import { wrapHandlers } from "./rules/rules.ts";

export function limitWithoutCertificate(
  handlers: Handlers<MasterMethods>,
  access: Pick<Access, "policy" | "isNode">,
  tls: MutualTls | undefined,
): Handlers<MasterMethods> {
  if (tls?.mode !== "require") return handlers;
  return wrapHandlers(handlers, ({ name, handler }) => (request, context) => {
    if (context.certificate !== undefined) return handler(request, context);
    // The connection may have outlasted access control.
    if (!access.policy.isOn) throw needsCertificate("with access control off, every caller");
    if (access.isNode(context)) throw needsCertificate("a node's token");
    if (name === "secretKeys" && (request as RequestOf<MasterMethods["secretKeys"]>).step !== "report") {
      throw needsCertificate("managing the keys of secrets");
    }
    return handler(request, context);
  });
}

function needsCertificate(what: string): HeadpondError {
  const remedy = "run the command on a master (with `kubectl exec` on Kubernetes), or set tls.certificate and tls.key";
  return new HeadpondError("denied", `${what} needs a client certificate: ${remedy}`);
}
