/**
 * Keeps the reads of a gated model going through a failover. The leader has a caller's Hub token only in its memory,
 * so a new leader cannot fetch the model until the mount presents its token again.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { HeadpondClient, HeadpondFile } from "../../client/connect.ts";

export type VersionSource = { openVersion(file: FileDescriptor): Pick<HeadpondFile, "sendTo"> };

/** A refused read fails with `unavailable`, and so is repeated, if the Hub still accepts the token. */
export function withHubToken(
  client: Pick<HeadpondClient, "openVersion" | "authorize">,
  hubToken: () => string | undefined,
): VersionSource {
  return {
    openVersion: (descriptor) => {
      const file = client.openVersion(descriptor);
      const presentToken = async (error: unknown): Promise<never> => {
        const token = hubToken();
        const isRefused = isHeadpondError(error, "unauthenticated") && error.details?.["hubStatus"] !== undefined;
        if (token === undefined || !isRefused) throw error;
        await client.authorize(descriptor.path, { to: "bytes", token });
        throw new HeadpondError("unavailable", "the leader did not have the mount's Hub token", { cause: error });
      };
      return { sendTo: (...call) => file.sendTo(...call).catch(presentToken) };
    },
  };
}
