/** Renews the certificate that the caller presented in its handshake. The request cannot influence the result. */

import { HeadpondError } from "../../base/errors.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { MasterOptions } from "../options.ts";

type Renewal = MasterMethods["renewCertificate"];

export async function renewCertificate(
  sign: MasterOptions["signCertificate"],
  { isDryRun }: RequestOf<Renewal>,
  { certificate }: RequestContext,
): Promise<ReplyOf<Renewal>> {
  const [presented] = certificate?.chain ?? [];
  if (sign === undefined || presented === undefined) {
    throw new HeadpondError("unsupported", "certificates are renewed only over TLS");
  }
  const renewed = await sign(presented);
  return isDryRun === true ? {} : { certificate: renewed };
}
