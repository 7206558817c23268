/** Names a Hub token to the masters, so that they find its approvals without receiving it. The Hub does not accept it. */

import { hash } from "node:crypto";

export function tokenDigest(token: string): string {
  return hash("sha256", `headpond ${token}`);
}
