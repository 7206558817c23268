/**
 * Installs the costliest third-party programs of the system tests into `.cache/`, one at a time. scripts/test.mjs runs
 * it beside the Kubernetes tests, which leave most of the CPUs idle. A failure here fails nothing: the test that needs
 * the program tries again, and reports the reason.
 */

import { findLlamaCpp, findPythonEngines } from "../engines/install.ts";
import { installTools, whyNoCluster } from "../kubernetes/scripts.ts";
import { isReleaseCheck } from "../release-check.ts";
import { findAzurite } from "./azure-server.ts";
import { findFsx, findPjdfstest } from "./cargo-program.ts";
import { findGoogleServer } from "./google-server.ts";
import { findHfClient, hfVersions } from "./hf-clients.ts";
import { installedPackage } from "./installed-package.ts";
import { findRegistryPrograms } from "./oci-registry.ts";
import { findS3Clients, findS3TorchConnector } from "./s3-clients.ts";
import { findS3Server, findS3Suite } from "./s3-server.ts";
import { findSeaweedFs } from "./seaweedfs.ts";

type Installs = Readonly<Record<string, () => Promise<unknown>>>;

const installs: Installs = {
  // The cluster cannot start without these, so they get the CPUs and micromamba's package cache first.
  Kubernetes: async () => whyNoCluster() ?? installTools(),
  "the S3 server": findS3Server,
  "S3 clients": findS3Clients,
  "vLLM and the model": findPythonEngines,
  MinIO: () => findS3Server("minio"),
  SeaweedFS: findSeaweedFs,
  "the Google Cloud Storage server": findGoogleServer,
  Azurite: findAzurite,
  oras: findRegistryPrograms,
  huggingface_hub: async () => {
    for (const version of hfVersions) await findHfClient(version);
  },
  "the package": installedPackage,
};

const releaseInstalls: Installs = {
  "llama.cpp": findLlamaCpp,
  s3torchconnector: findS3TorchConnector,
  fsx: findFsx,
  pjdfstest: findPjdfstest,
  "the S3 conformance suite": findS3Suite,
};

for (const [name, install] of Object.entries(isReleaseCheck ? { ...installs, ...releaseInstalls } : installs)) {
  const startMs = performance.now();
  await install().catch(console.error);
  console.log(`installing ${name} took ${((performance.now() - startMs) / 1000).toFixed(0)} s`);
}
