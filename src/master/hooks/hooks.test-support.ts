/** Test fixture: a master with an in-memory S3 mount, its webhooks, and a fake for outbound HTTP. */

import { newSecretKey, SecretKeys } from "../../io/crypto/seal.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { HttpClientRequest } from "../../io/http/client.ts";
import type { NewHook } from "../../rpc/hook-schemas.ts";
import { masterService } from "../../rpc/master-service.ts";
import { TestMaster } from "../master.test-support.ts";
import type { Outside } from "./outbound-client.ts";

export const hookSecret = "hpw_0123456789abcdefghijklmnopqrstuvwxyz";
export const signingSecret = "whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";

export type Sent = HttpClientRequest & { readonly text: string };
export type Reply = {
  readonly status: number;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: string;
};

/** Records requests and replies with `answer`. */
export class MadeUpWorld implements Outside {
  readonly sent: Sent[] = [];
  answer: (request: Sent) => Reply | Promise<Reply> = () => ({ status: 200 });

  readonly request = async (request: HttpClientRequest): ReturnType<Outside["request"]> => {
    const text = request.body instanceof Uint8Array ? Buffer.from(request.body).toString() : "";
    const sent = { ...request, text };
    this.sent.push(sent);
    const { status, headers = {}, body = "" } = await this.answer(sent);
    request.signal?.throwIfAborted();
    return { status, headers, text: async () => body, destroy: () => {} };
  };
}

export async function startHooked(
  options: ConstructorParameters<typeof TestMaster>[0] = {},
): Promise<{ readonly test: TestMaster; readonly world: MadeUpWorld }> {
  const world = new MadeUpWorld();
  const test = await TestMaster.start({ outside: world, secrets: new SecretKeys([newSecretKey()]), ...options });
  return { test, world };
}

export async function mountBucket(test: TestMaster, path = "/models", uri = "s3://weights/prod"): Promise<void> {
  await test.client.call(masterService.methods.mount, { path, uri, options: { sync: "never" } });
}

export async function addHook(test: TestMaster, name: string, hook: NewHook): Promise<void> {
  await test.client.call(masterService.methods.setHook, { name, hook });
}

export function incomingHook(
  kind: "s3" | "gcs" | "azure" | "hub" | "generic" = "s3",
  path = "/models",
  more: { readonly account?: string } = {},
): NewHook {
  const proof = kind === "generic" ? { secret: signingSecret } : { hash: digestHex("sha256", hookSecret) };
  return { direction: "in", path, kind, ...proof, ...more };
}

export function tell(
  test: TestMaster,
  name: string,
  body: unknown,
  headers: Readonly<Record<string, string>> = { "x-webhook-secret": hookSecret },
  query = "",
): Promise<Response> {
  const text = typeof body === "string" || body instanceof Uint8Array ? body : JSON.stringify(body);
  return fetch(`${test.http}/hooks/${name}${query}`, {
    method: "POST",
    headers: { "content-type": "application/json", ...headers },
    body: text as string,
  });
}

/** As in https://docs.aws.amazon.com/AmazonS3/latest/userguide/notification-content-structure.html. */
export function s3Records(keys: readonly string[], bucket = "weights", eventName = "ObjectCreated:Put"): object {
  return {
    Records: keys.map((key) => ({
      eventVersion: "2.1",
      eventSource: "aws:s3",
      awsRegion: "us-west-2",
      eventTime: "2026-01-01T00:00:00.000Z",
      eventName,
      s3: {
        s3SchemaVersion: "1.0",
        configurationId: "models",
        bucket: { name: bucket, ownerIdentity: { principalId: "A3NL1KOZZKExample" }, arn: `arn:aws:s3:::${bucket}` },
        object: { key, size: 1024, eTag: "d41d8cd98f00b204e9800998ecf8427e", sequencer: "0055AED6DCD90281E5" },
      },
    })),
  };
}
