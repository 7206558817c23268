/** The overview of an organisation, from which the `kernels` library learns whether it may run that publisher's code. */

import { isHeadpondError } from "../../base/errors.ts";
import { isRepositoryNamePart, publisherOf } from "../../base/models/hub-uri.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { HubMount } from "../../client/models/hub-mount.ts";
import { HubError } from "./error.ts";

const timeoutMs = 8000;

/** The Hub's verdict, which the masters cache. */
export async function isTrustedPublisher(client: HeadpondClient, hub: HubMount, name: string): Promise<boolean> {
  if (!isRepositoryNamePart(name)) throw organizationNotFound(name);
  await hub.mount();
  try {
    const notes = await client.authorize(hub.directory(publisherOf(name)), { to: "names", timeoutMs });
    return notes["trustedKernelPublisher"] === "true";
  } catch (error) {
    throw isHeadpondError(error, "not-found") ? organizationNotFound(name) : error;
  }
}

export function organizationDocument(name: string, trustedKernelPublisher: boolean): object {
  return { name, fullname: name, avatarUrl: "", trustedKernelPublisher };
}

export function organizationNotFound(name: string): HubError {
  return new HubError(404, `Organization not found: ${name}`);
}
