/**
 * The test files that only the release check runs, because CI must end in time on a slow machine too. Each is a longer
 * or second test of something that CI still covers. `npm test -- --only system FILE` runs one at any time.
 */

export const slowFiles = new Set(
  [
    // Faults with real processes. CI keeps the simulators, and the checkers of both journals, of writes and of integrity.
    "client/failover.system",
    "testing/faults/crash-loop.system",
    "testing/faults/diagnosis.system",
    "testing/faults/disk-full.system",
    "testing/faults/masters-wiped.system",
    "testing/faults/network-faults.system",
    "testing/faults/origin-care.system",
    "testing/faults/read-ahead.system",
    "testing/faults/under-store-faults.system",
    "testing/integrity/drives.system",
    "testing/integrity/housekeeping.system",
    "testing/integrity/volumes.system",
    "testing/io-threads.system",
    "testing/worker-storage-files.system",
    // The longest simulations. CI keeps the short ones of the same simulators.
    "testing/simulators/master-sickness.long-sim",
    "testing/simulators/rollout.long-sim",
    "testing/fleet/fast-ring.long-sim",
    "testing/fleet/fleet-regions.long-sim",
    "testing/fleet/fleet-simulator.long-sim",
    // An operator's procedures. CI keeps their cluster tests, the rolling upgrade and the stored data of every release.
    "cli/journal/tools.system",
    "cli/masters.e2e",
    "cli/membership.system",
    "cli/operations.e2e",
    "cli/zookeeper-masters.system",
    "server/auto-join.system",
    "testing/restored-cluster.e2e",
    "testing/stored-data/refusals.system",
    "testing/stored-data/stopped-upgrade.system",
    "testing/worker-upgrade.system",
    // FUSE. CI keeps reading, restarts, the simulations of writing, and a lazy volume on Kubernetes.
    "cli/fuse/suites.system",
    "cli/fuse/views.system",
    "cli/fuse/writing.system",
    "testing/csi-lazy.system",
    "testing/mounts/mounts.system",
    // Real engines and clients. CI keeps the README's engine commands, the Hub clients and the S3 clients.
    "gateway/hub/hugging-face-processes.system",
    "testing/engines/fuse-writers.system",
    "testing/engines/fuse.system",
    "testing/engines/hub-model.system",
    "testing/engines/model-image.system",
    "testing/engines/registry.system",
    "testing/engines/weight-choices.system",
    // Tools. CI keeps their unit and cluster tests, the installation, the quickstart and the console in a browser.
    "cli/bench/bench.system",
    "cli/installed-program.system",
    "cli/security/tls.system",
    "cli/traces.system",
    "testing/console/causes.browser",
    "testing/console/readers.system",
    "testing/monitoring.system",
    // Kubernetes. CI keeps the chart, its templates, volumes and the controller.
    "kubernetes/following/operators.kube",
    "kubernetes/manifests.kube",
    "kubernetes/site.kube",
    // The longest cluster tests. CI keeps others of relays, sites and image layers.
    "testing/registry-layers.cluster",
    "testing/sites/feeding.cluster",
  ].map((name) => `src/${name}.test.ts`),
);
