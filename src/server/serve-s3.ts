/** Starts a worker's S3 gateway with its access keys, multipart staging store and relay client. */

import { readFileSync } from "node:fs";
import { isLoopback } from "../base/address.ts";
import type { Config } from "../base/config.ts";
import { errnoOf, HeadpondError } from "../base/errors.ts";
import { decodeTextFile } from "../base/text-file.ts";
import type { HeadpondClient } from "../client/connect.ts";
import type { GatewayCallers } from "../gateway/gateway-callers.ts";
import { clusterS3Keys, fixedS3Keys, type S3Keys, wellKnownS3Keys } from "../gateway/s3/auth/keys.ts";
import { S3Gateway } from "../gateway/s3/s3.ts";
import { UploadStore } from "../gateway/s3/uploads/store.ts";
import { HttpClient } from "../io/http/client.ts";
import type { HttpHandler } from "../io/http/server.ts";
import type { FileSender } from "../io/sendfile/file-sender.ts";
import type { Worker } from "../worker/worker.ts";
import type { Runtime } from "./serve.ts";

export type OpenS3 = { readonly handle: HttpHandler; close(): Promise<void> };

/** Throws `invalid` when the keys cannot be read. */
export async function openS3(
  config: Config,
  { clock, disk, network, logger: parentLogger }: Pick<Runtime, "clock" | "disk" | "network" | "logger">,
  {
    client,
    callers,
    worker,
    sender,
  }: {
    readonly client: HeadpondClient;
    readonly callers: GatewayCallers;
    readonly worker: Worker;
    readonly sender: FileSender | undefined;
  },
): Promise<OpenS3> {
  const logger = parentLogger.child({ gateway: "s3" });
  const keys = clusterS3Keys(callers, readS3Keys(config, callers));
  const uploads = await UploadStore.open({
    disk,
    directory: `${config["worker.dirs"][0]?.path ?? ""}/uploads`,
    capacityBytes: config["gateways.s3UploadRoom"],
    outage: worker.cache.directories[0]?.outage,
    space: worker.cache.uploads,
    clock,
    logger,
  });
  worker.reportUploads(() => uploads.count);
  const http = new HttpClient({ clock, clusterTls: network.tls });
  const gateway = new S3Gateway({
    client,
    clock,
    logger,
    keys,
    worker: worker.id,
    isDraining: () => worker.isDraining,
    uploads,
    http,
    sender,
    root: config["gateways.s3Root"],
    domain: config["gateways.s3Domain"],
  });
  const close = async (): Promise<void> => {
    await gateway.close();
    uploads.close();
    await http.close();
  };
  return { handle: gateway.handle, close };
}

/** Throws `invalid`, without quoting the file. */
function readS3Keys(config: Config, { local }: GatewayCallers): S3Keys {
  const file = config["gateways.s3KeysFile"];
  const secrets = { ...config["gateways.s3Keys"], ...(file === undefined ? {} : readKeysFile(file)) };
  const listen = config["gateways.s3"];
  const isLocal = listen !== undefined && isLoopback(listen) && file === undefined;
  const hasNoKeys = isLocal && Object.keys(secrets).length === 0 && config["gateways.s3Anonymous"] === "none";
  return fixedS3Keys(hasNoKeys ? wellKnownS3Keys : secrets, config["gateways.s3Anonymous"], local);
}

function readKeysFile(path: string): Readonly<Record<string, string>> {
  let bytes: Uint8Array;
  try {
    bytes = readFileSync(path);
  } catch (error) {
    const message = `gateways.s3KeysFile: ${path} cannot be read (${errnoOf(error)})`;
    throw new HeadpondError("invalid", message, { cause: error });
  }
  const secrets: Record<string, string> = {};
  for (const [index, line] of decodeTextFile(bytes, `gateways.s3KeysFile: ${path}`).split("\n").entries()) {
    if (line.trim() === "" || line.startsWith("#")) continue;
    const [, id, secret] = /^\s*([^\s:]+)\s*:\s*(\S+)\s*$/.exec(line) ?? [];
    if (id === undefined || secret === undefined) {
      throw new HeadpondError("invalid", `gateways.s3KeysFile: line ${index + 1} of ${path} is not id:secret`);
    }
    secrets[id] = secret;
  }
  return secrets;
}
