/** Selects the parser for each kind of webhook sender, and verifies the provider's signature where there is one. */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import { TokenIssuers } from "../../io/http/token-issuers.ts";
import { readAzureEvents } from "./azure-events.ts";
import type { ChangeMessage } from "./change-notices.ts";
import { fields } from "./fields.ts";
import { readGoogleEvents } from "./google-events.ts";
import type { IncomingHook } from "./hook-store.ts";
import { readHubEvents } from "./hub-events.ts";
import type { Outside } from "./outbound-client.ts";
import { readS3Events } from "./s3-events.ts";
import { SnsMessages } from "./sns.ts";

export type SenderDependencies = {
  readonly outside: Outside | undefined;
  readonly nowMs: () => number;
  readonly clock: Clock;
};

/** The audience required in Pub/Sub tokens, so that tokens issued for other services are rejected. */
export const googleAudience = "headpond";

export class Senders {
  readonly #sns: SnsMessages;
  readonly #google: TokenIssuers | undefined;

  constructor(dependencies: SenderDependencies) {
    const { outside, clock } = dependencies;
    this.#sns = new SnsMessages(dependencies);
    if (outside === undefined) return;
    // https://docs.cloud.google.com/pubsub/docs/authenticate-push-subscriptions
    const issuer = {
      issuer: "https://accounts.google.com",
      keys: "https://www.googleapis.com/oauth2/v3/certs",
      audience: googleAudience,
      name: "email",
      groups: "groups",
      prefix: "",
    };
    this.#google = new TokenIssuers({ issuers: [issuer], httpFor: () => outside, clock });
  }

  /** `token` is a bearer token sent besides the secret. Throws `invalid` for a malformed or badly signed message. */
  async read({ kind, account }: IncomingHook, body: unknown, token: string | undefined): Promise<ChangeMessage> {
    switch (kind) {
      case "s3": {
        if (fields(body)["SigningCertURL"] === undefined) return readS3Events(body);
        const { id, text } = await this.#sns.open(fields(body));
        return { ...(text === undefined ? { changes: [] } : readS3Events(parse(text))), id };
      }
      case "gcs":
        if (account !== undefined) await this.#checkAccount(account, token);
        return readGoogleEvents(body);
      case "azure":
        return readAzureEvents(body);
      case "hub":
        return readHubEvents(body);
      case "generic":
        return readGeneric(body);
      default:
        return kind satisfies never;
    }
  }

  async #checkAccount(account: string, token: string | undefined): Promise<void> {
    const refuse = (why: string): never => {
      throw new HeadpondError("invalid", `the message is not signed by ${account}: ${why}`);
    };
    if (token === undefined) refuse("turn authentication on for the push subscription");
    if (this.#google === undefined)
      throw new HeadpondError("unavailable", "this master cannot fetch Google's signing keys");
    try {
      const owner = this.#google.known(token ?? "") ?? (await this.#google.check(token ?? ""));
      if (owner.name !== account) refuse(`it is signed by ${owner.name}`);
    } catch (error) {
      if (isHeadpondError(error, "unauthenticated")) refuse(error.message);
      throw error;
    }
  }
}

function parse(text: string): unknown {
  try {
    return JSON.parse(text) as unknown;
  } catch (error) {
    throw new HeadpondError("invalid", "the SNS message is not JSON: use a separate topic for S3 events", {
      cause: error,
    });
  }
}

/** Parses `{ "paths": ["acme/tiny"] }`, sent by a publisher that knows this cluster. */
function readGeneric(body: unknown): ChangeMessage {
  const { paths } = fields(body);
  if (!Array.isArray(paths) || !paths.every((path) => typeof path === "string" && path !== "")) {
    throw new HeadpondError("invalid", 'the body does not say what has changed: write {"paths": ["org/name"]}');
  }
  return { changes: (paths as string[]).map((path) => ({ path })) };
}
