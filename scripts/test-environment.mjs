/**
 * The environment of test processes. Variables override a test's configuration files, so a contributor's own settings
 * or credentials could otherwise point a test at a real cluster, directory or cloud account.
 */

const removed = [
  /^(HEADPOND|AWS|AZURE|GOOGLE|GCLOUD|GCE|CLOUDSDK|OTEL)_/,
  /^(HF_TOKEN|HUGGING_FACE_HUB_TOKEN|KUBECONFIG)$/,
];
/** Variables that control the tests themselves. */
const kept = /^HEADPOND_(PROGRAM|TEST_\w+)$/;
/** By convention, this directory never exists. */
const nowhere = "/nonexistent";

export function testEnvironment(environment) {
  const isPassedOn = ([name]) => kept.test(name) || !removed.some((pattern) => pattern.test(name));
  return {
    ...Object.fromEntries(Object.entries(environment).filter(isPassedOn)),
    // Without variables, the libraries look for credentials in the home directory, and then ask a metadata service.
    AWS_CONFIG_FILE: `${nowhere}/aws-config`,
    AWS_SHARED_CREDENTIALS_FILE: `${nowhere}/aws-credentials`,
    AWS_EC2_METADATA_DISABLED: "true",
    AZURE_CONFIG_DIR: `${nowhere}/azure`,
    CLOUDSDK_CONFIG: `${nowhere}/gcloud`,
    METADATA_SERVER_DETECTION: "none",
    HF_TOKEN_PATH: `${nowhere}/hf-token`,
  };
}
