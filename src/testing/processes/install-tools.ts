/**
 * Installs the costliest third-party programs of the system tests into `.cache/`, one at a time. scripts/test.mjs runs
 * it beside the Kubernetes tests, which leave most of the CPUs idle. A failure here fails nothing: the test that needs
 * the program tries again, and reports the reason.
 */

import { findLlamaCpp } from "../engines/install.ts";
import { installTools, whyNoCluster } from "../kubernetes/scripts.ts";
import { findAzurite } from "./azure-server.ts";
import { findFsx, findPjdfstest } from "./cargo-program.ts";
import { findGoogleServer } from "./google-server.ts";
import { findHfClient, hfVersions } from "./hf-clients.ts";
import { findS3Clients, findS3TorchConnector } from "./s3-clients.ts";
import { findS3Server, findS3Suite } from "./s3-server.ts";

const installs: readonly (() => Promise<unknown>)[] = [
  // The cluster cannot start without these, so they get the CPUs and micromamba's package cache first.
  async () => whyNoCluster() ?? installTools(),
  findS3Server,
  findS3Clients,
  // Includes vLLM and the model.
  findLlamaCpp,
  findS3TorchConnector,
  findFsx,
  findPjdfstest,
  findS3Suite,
  () => findS3Server("minio"),
  findGoogleServer,
  findAzurite,
  ...hfVersions.map((version) => () => findHfClient(version)),
];

for (const install of installs) await install().catch(console.error);
