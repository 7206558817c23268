/** The names and addresses of this machine, for certificates. */

import { hostname, networkInterfaces } from "node:os";

/** Every certificate of a part has them: the command line of a machine asks its own parts by these names. */
export const ownNames: readonly string[] = ["localhost", "127.0.0.1", "::1"];

/** By which others may reach it. */
export function namesOfThisMachine(): string[] {
  const addresses = Object.values(networkInterfaces()).flatMap((entries) => entries ?? []);
  // Those of a link alone are reached by nobody without naming the link.
  const reached = addresses.filter(({ internal, address }) => !internal && !/^fe80:/i.test(address));
  return [hostname(), ...reached.map(({ address }) => address)];
}
