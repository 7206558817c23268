# For each alert: series on which it fires after an hour, and healthy ones on which it does not.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: "headpond_master_leader", values: "0x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondNoLeader
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: No master leads, so nothing can be changed or loaded.
              runbook: docs/operations/troubleshooting.md#there-is-no-leader
  - interval: 1m
    input_series:
      - { series: "headpond_master_leader", values: "1x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondNoLeader }]
  - interval: 1m
    input_series:
      - { series: "headpond_master_ready", values: "0x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondMasterNotReady
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: A master is not ready. The body of its /readyz says why.
              runbook: docs/operations/troubleshooting.md#there-is-no-leader
  - interval: 1m
    input_series:
      - { series: "headpond_master_ready", values: "1x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondMasterNotReady }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_member_stalled_seconds{member="m2"}', values: "40x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondMasterStalled
        exp_alerts:
          - exp_labels: { severity: critical, member: m2 }
            exp_annotations:
              summary: A master's writes make no progress. headpond doctor names the cause.
              runbook: docs/operations/troubleshooting.md#a-master-is-slow-or-makes-no-progress
  - interval: 1m
    input_series:
      - { series: 'headpond_master_member_stalled_seconds{member="m2"}', values: "1x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondMasterStalled }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_findings{code="master-slow",state="warning"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondMasterSlow
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A master's disk or link is slow or loses packets. headpond doctor names it.
              runbook: docs/operations/troubleshooting.md#a-master-is-slow-or-makes-no-progress
  - interval: 1m
    input_series:
      - { series: 'headpond_master_findings{code="master-slow",state="warning"}', values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondMasterSlow }]
  - interval: 1m
    input_series:
      - { series: "headpond_master_members_unreachable", values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondMasterUnreachable
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: A master is unreachable, so the cluster survives fewer failures.
              runbook: docs/operations/troubleshooting.md#there-is-no-leader
  - interval: 1m
    input_series:
      - { series: "headpond_master_members_unreachable", values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondMasterUnreachable }]
  - interval: 1m
    input_series:
      - { series: "headpond_master_lost_files", values: "2x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondFilesLost
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: Files in worker storage have no replica on a live worker.
              runbook: docs/operations/troubleshooting.md#worker-storage-lacks-replicas
  - interval: 1m
    input_series:
      - { series: "headpond_master_lost_files", values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondFilesLost }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_archive_failing{mount="/runs"}', values: "1x70" }
      - { series: 'headpond_master_archive_backlog_full{mount="/runs"}', values: "0x70" }
      - { series: 'headpond_master_archive_failing{mount="/saves"}', values: "0x70" }
      - { series: 'headpond_master_archive_backlog_full{mount="/saves"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondArchiveBlocked
        exp_alerts:
          - exp_labels: { severity: critical, mount: /runs }
            exp_annotations:
              summary: Copies to an archive fail, or its backlog is full and writes are refused.
              runbook: docs/operations/troubleshooting.md#an-archive-is-behind
          - exp_labels: { severity: critical, mount: /saves }
            exp_annotations:
              summary: Copies to an archive fail, or its backlog is full and writes are refused.
              runbook: docs/operations/troubleshooting.md#an-archive-is-behind
  - interval: 1m
    input_series:
      - { series: 'headpond_master_archive_failing{mount="/runs"}', values: "0x70" }
      - { series: 'headpond_master_archive_backlog_full{mount="/runs"}', values: "0x70" }
      - { series: 'headpond_master_archive_failing{mount="/saves"}', values: "0x70" }
      - { series: 'headpond_master_archive_backlog_full{mount="/saves"}', values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondArchiveBlocked }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_archive_backlog_age_seconds{mount="/runs"}', values: "2000x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondArchiveBehind
        exp_alerts:
          - exp_labels: { severity: warning, mount: /runs }
            exp_annotations:
              summary: A file has waited more than 30 minutes for its archive.
              runbook: docs/operations/troubleshooting.md#an-archive-is-behind
  - interval: 1m
    input_series:
      - { series: 'headpond_master_archive_backlog_age_seconds{mount="/runs"}', values: "600x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondArchiveBehind }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_archive_missed_files{mount="/runs"}', values: "8x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondArchiveMissesFiles
        exp_alerts:
          - exp_labels: { severity: warning, mount: /runs }
            exp_annotations:
              summary: Files are deleted before their archive has them, so it may have no whole checkpoint.
              runbook: docs/operations/troubleshooting.md#an-archive-is-behind
  - interval: 1m
    input_series:
      - { series: 'headpond_master_archive_missed_files{mount="/runs"}', values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondArchiveMissesFiles }]
  - interval: 1m
    input_series:
      - {
          series: 'headpond_gateway_requests_total{gateway="s3",operation="read",result="server_error"}',
          values: "0+10x70",
        }
      - { series: 'headpond_gateway_requests_total{gateway="s3",operation="read",result="ok"}', values: "0+90x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondGatewayErrors
        exp_alerts:
          - exp_labels: { severity: critical, gateway: s3 }
            exp_annotations:
              summary: More than 5 % of the requests to a gateway fail.
              runbook: docs/operations/troubleshooting.md#a-gateway-fails-requests
  - interval: 1m
    input_series:
      - {
          series: 'headpond_gateway_requests_total{gateway="s3",operation="read",result="server_error"}',
          values: "0+1x70",
        }
      - { series: 'headpond_gateway_requests_total{gateway="s3",operation="read",result="ok"}', values: "0+90x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondGatewayErrors }]
  - interval: 1m
    input_series:
      - { series: "headpond_master_loads_stalled", values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondLoadStalled
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: A running load receives no data.
              runbook: docs/operations/troubleshooting.md#a-load-is-slow
  - interval: 1m
    input_series:
      - { series: "headpond_master_loads_stalled", values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondLoadStalled }]
  - interval: 1m
    input_series:
      - { series: "headpond_master_models_below_target", values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondModelBelowTarget
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A model is READY on fewer workers than its policy wants. headpond why gives the cause.
              runbook: docs/operations/troubleshooting.md#a-model-is-not-ready
  - interval: 1m
    input_series:
      - { series: "headpond_master_models_below_target", values: "0x50 1x20" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondModelBelowTarget }]
  - interval: 1m
    input_series:
      - { series: "headpond_tls_expiry_days", values: "6x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: A certificate expires within a week.
              runbook: docs/operations/troubleshooting.md#tls
  - interval: 1m
    input_series:
      - { series: "headpond_tls_expiry_days", values: "30x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondCertificateExpiring }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_loads_total{state="failed"}', values: "0x55 1x15" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondLoadFailed
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A load has failed. headpond jobs ls shows it.
              runbook: docs/operations/troubleshooting.md#a-model-is-not-ready
  - interval: 1m
    input_series:
      - { series: 'headpond_master_loads_total{state="failed"}', values: "1x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondLoadFailed }]
  - interval: 1m
    input_series:
      - { series: 'headpond_fuse_publish_failures_total{instance="b"}', values: "1x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondFusePublishFailed }]
  - interval: 1m
    input_series:
      - { series: 'headpond_fuse_publish_failures_total{instance="a"}', values: "0x55 1x15" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondFusePublishFailed
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: A file written to a FUSE mount was not published. headpond fuse status shows why.
              runbook: docs/operations/troubleshooting.md#a-file-written-to-a-fuse-mount-is-missing-on-other-nodes
  - interval: 1m
    input_series:
      - { series: 'headpond_master_rollouts_blocked{cause="room"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondRolloutBlocked
        exp_alerts:
          - exp_labels: { severity: warning, cause: room }
            exp_annotations:
              summary: A policy cannot roll out a version. headpond policy ls says why.
              runbook: docs/operations/troubleshooting.md#an-alias-did-not-move
  - interval: 1m
    input_series:
      - { series: 'headpond_master_rollouts_blocked{cause="room"}', values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondRolloutBlocked }]
  - interval: 1m
    input_series:
      - { series: "headpond_master_rejected_versions_in_use", values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondRejectedVersionInUse
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A version that was rolled back is still served or in use. headpond rollout status says where.
              runbook: docs/operations/troubleshooting.md#an-alias-did-not-move
  - interval: 1m
    input_series:
      - { series: "headpond_master_rejected_versions_in_use", values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondRejectedVersionInUse }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_rollouts{state="restored"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondRolloutHeldByRestore
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Aliases are held since a restore. Check them, and run headpond rollout resume.
              runbook: docs/operations/troubleshooting.md#an-alias-did-not-move
  - interval: 1m
    input_series:
      - { series: 'headpond_master_rollouts{state="restored"}', values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondRolloutHeldByRestore }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_rollout_workloads{state="failed"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondRolloutWorkloadFailed
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: A workload that follows an alias has failed or is not reported. headpond rollout status names the pod.
              runbook: docs/operations/troubleshooting.md#an-alias-did-not-move
  - interval: 1m
    input_series:
      - { series: 'headpond_master_rollout_workloads{state="failed"}', values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondRolloutWorkloadFailed }]
  - interval: 1m
    input_series:
      - { series: "headpond_master_rollouts_auto_aborted", values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondRolloutAborted
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A policy has rejected a version on which most engines failed. See headpond rollout status; headpond rollout retry undoes it.
              runbook: docs/operations/troubleshooting.md#an-alias-did-not-move
  - interval: 1m
    input_series:
      - { series: "headpond_master_rollouts_auto_aborted", values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondRolloutAborted }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_workers{state="lost"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondWorkersLost
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Workers have stopped responding.
              runbook: docs/operations/troubleshooting.md#a-worker-does-not-join
  - interval: 1m
    input_series:
      - { series: 'headpond_master_workers{state="lost"}', values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondWorkersLost }]
  - interval: 1m
    input_series:
      - { series: "headpond_worker_masters_attached", values: "0x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondWorkerDetached
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A worker reaches no master.
              runbook: docs/operations/troubleshooting.md#a-worker-does-not-join
  - interval: 1m
    input_series:
      - { series: "headpond_worker_masters_attached", values: "3x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondWorkerDetached }]
  - interval: 1m
    input_series:
      - { series: "headpond_worker_slow", values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondWorkerSlow
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A worker is much slower than its peers.
              runbook: docs/operations/troubleshooting.md#a-load-is-slow
  - interval: 1m
    input_series:
      - { series: "headpond_worker_slow", values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondWorkerSlow }]
  - interval: 1m
    input_series:
      - { series: 'headpond_worker_damaged_total{where="disk"}', values: "0x55 1x15" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondCorruptData
        exp_alerts:
          - exp_labels: { severity: warning, where: disk }
            exp_annotations:
              summary: A worker found corrupt data, and fetched it again.
              runbook: docs/operations/troubleshooting.md#a-worker-found-corrupt-data
  - interval: 1m
    input_series:
      - { series: 'headpond_worker_damaged_total{where="disk"}', values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondCorruptData }]
  - interval: 1m
    input_series:
      - { series: "headpond_master_lacking_files", values: "4x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondFilesUnderReplicated
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Files in worker storage have too few replicas.
              runbook: docs/operations/troubleshooting.md#worker-storage-lacks-replicas
  - interval: 1m
    input_series:
      - { series: "headpond_master_lacking_files", values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondFilesUnderReplicated }]
  - interval: 1m
    input_series:
      - { series: "headpond_journal_term", values: "1+1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondFrequentElections
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: The leader changes often.
              runbook: docs/operations/troubleshooting.md#there-is-no-leader
  - interval: 1m
    input_series:
      - { series: "headpond_journal_term", values: "7x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondFrequentElections }]
  - interval: 1m
    input_series:
      - { series: "headpond_master_open_intents", values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondStoreNotResponding
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Changes are waiting for an under store.
              runbook: docs/operations/troubleshooting.md#under-stores
  - interval: 1m
    input_series:
      - { series: "headpond_master_open_intents", values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondStoreNotResponding }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_origin_throttles_total{mount="/models"}', values: "0+1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondOriginThrottling
        exp_alerts:
          - exp_labels: { severity: warning, mount: /models }
            exp_annotations:
              summary: An under store keeps throttling requests.
              runbook: docs/operations/troubleshooting.md#a-load-is-slow
  - interval: 1m
    input_series:
      - { series: 'headpond_master_origin_throttles_total{mount="/models"}', values: "1x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondOriginThrottling }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_egress_budget_state{budget="eu"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondBudgetNearlySpent
        exp_alerts:
          - exp_labels: { severity: warning, budget: eu }
            exp_annotations:
              summary: An egress budget is more than 80 % spent.
              runbook: docs/operations/troubleshooting.md#a-budget-is-spent
  - interval: 1m
    input_series:
      - { series: 'headpond_master_egress_budget_state{budget="eu"}', values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondBudgetNearlySpent }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_egress_budget_state{budget="eu"}', values: "2x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondBudgetSpent
        exp_alerts:
          - exp_labels: { severity: warning, budget: eu }
            exp_annotations:
              summary: An egress budget is spent. If it is hard, loads wait.
              runbook: docs/operations/troubleshooting.md#a-budget-is-spent
  - interval: 1m
    input_series:
      - { series: 'headpond_master_egress_budget_state{budget="eu"}', values: "1x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondBudgetSpent }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_clock_offset_seconds{machine="gpu-17"}', values: "-60x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondClockWrong
        exp_alerts:
          - exp_labels: { severity: warning, machine: gpu-17 }
            exp_annotations:
              summary: A machine's clock is more than 10 s off.
              runbook: docs/operations/troubleshooting.md#a-clock-is-wrong
  - interval: 1m
    input_series:
      - { series: 'headpond_master_clock_offset_seconds{machine="gpu-17"}', values: "1x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondClockWrong }]
  - interval: 1m
    input_series:
      - { series: "headpond_master_block_map_refused_total", values: "0+5x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondBlockMapFull
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A master cannot record everything that workers cache.
              runbook: docs/operations/troubleshooting.md#the-block-map-is-full
  - interval: 1m
    input_series:
      - { series: "headpond_master_block_map_refused_total", values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondBlockMapFull }]
  - interval: 1m
    input_series:
      - { series: 'headpond_worker_oldest_wait_seconds{cause="budget"}', values: "121x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondReaderWaiting
        exp_alerts:
          - exp_labels: { severity: critical, cause: budget }
            exp_annotations:
              summary: A reader has waited for two minutes. headpond why names it and the cause.
              runbook: docs/operations/troubleshooting.md#a-reader-is-waiting
  - interval: 1m
    input_series:
      - { series: 'headpond_worker_oldest_wait_seconds{cause="transferring"}', values: "600x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondReaderWaiting }]
  - interval: 1m
    input_series:
      - { series: "headpond_master_states_differ", values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondMastersDiverged
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: Masters that have applied the same entries have different states.
              runbook: docs/operations/troubleshooting.md#the-masters-states-differ
  - interval: 1m
    input_series:
      - { series: "headpond_master_states_differ", values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondMastersDiverged }]
  - interval: 1m
    input_series:
      - { series: "headpond_master_disk_free_bytes", values: "1000000x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondMasterDiskFull
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: A master's disk has less than 1 GiB free. A master stops when it cannot write its journal.
              runbook: docs/operations/troubleshooting.md#a-disk-is-full-or-has-failed
  - interval: 1m
    input_series:
      - { series: "headpond_master_disk_free_bytes", values: "2000000000x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondMasterDiskFull }]
  - interval: 1m
    input_series:
      - { series: 'headpond_worker_directory_state{state="failed"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondCacheDirectoryFailed
        exp_alerts:
          - exp_labels: { severity: warning, state: failed }
            exp_annotations:
              summary: A cache directory is out of service.
              runbook: docs/operations/troubleshooting.md#a-disk-is-full-or-has-failed
  - interval: 1m
    input_series:
      - { series: 'headpond_worker_directory_state{state="failed"}', values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondCacheDirectoryFailed }]
  - interval: 1m
    input_series:
      - { series: "headpond_master_ready", values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondMastersDown
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "No master is scraped: all are down, or Prometheus does not select them."
              runbook: docs/operations/troubleshooting.md#there-is-no-leader
  - interval: 1m
    input_series:
      - { series: "headpond_master_leader", values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondMastersDown }]
  - interval: 1m
    input_series:
      - { series: 'headpond_csi_requests_total{method="NodePublishVolume",code="DEADLINE_EXCEEDED"}', values: "0+1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondVolumesFailing
        exp_alerts:
          - exp_labels: { severity: warning, code: DEADLINE_EXCEEDED }
            exp_annotations:
              summary: Pods have waited 20 minutes for model volumes. headpond why names them.
              runbook: docs/operations/troubleshooting.md#a-pod-with-a-model-volume-does-not-start
  - interval: 1m
    input_series:
      - { series: 'headpond_csi_requests_total{method="NodePublishVolume",code="OK"}', values: "0+1x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondVolumesFailing }]
  - interval: 1m
    input_series:
      - { series: 'headpond_csi_lazy_mounts{state="failing"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondLazyMountFailing
        exp_alerts:
          - exp_labels: { severity: critical, state: failing }
            exp_annotations:
              summary: Reads of a lazy volume fail, because its node has had no worker for too long.
              runbook: docs/operations/troubleshooting.md#an-engine-on-a-lazy-volume-hangs-or-crashes
  - interval: 1m
    input_series:
      - { series: 'headpond_csi_lazy_mounts{state="failing"}', values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondLazyMountFailing }]
  - interval: 1m
    input_series:
      - { series: 'headpond_controller_cached_models{state="degraded"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondCachedModelDegraded
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A CachedModel is degraded. Its conditions say why.
              runbook: docs/operations/troubleshooting.md#a-cachedmodel-does-not-become-ready
  - interval: 1m
    input_series:
      - { series: 'headpond_controller_cached_models{state="degraded"}', values: "0x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondCachedModelDegraded }]
  - interval: 1m
    input_series:
      - { series: 'headpond_controller_passes_total{outcome="failed"}', values: "0+1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondControllerFailing
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: The controller keeps failing, so CachedModel resources and startup taints wait.
              runbook: docs/operations/troubleshooting.md#a-cachedmodel-does-not-become-ready
  - interval: 1m
    input_series:
      - { series: 'headpond_controller_passes_total{outcome="failed"}', values: "3x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondControllerFailing }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_findings{code="pod-stuck",state="problem"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondPodStuck
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: A pod cannot mount its model. headpond doctor names it and the cause.
              runbook: docs/operations/troubleshooting.md#a-pod-with-a-model-volume-does-not-start
  - interval: 1m
    input_series:
      - { series: 'headpond_master_findings{code="hub",state="warning"}', values: "1x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondPodStuck }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_findings{code="controller",state="warning"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondControllerMissing
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: The controller does not report, or reports a problem, so stuck pods go unnoticed.
              runbook: docs/operations/troubleshooting.md#a-cachedmodel-does-not-become-ready
  - interval: 1m
    input_series:
      - { series: 'headpond_master_findings{code="hub",state="warning"}', values: "1x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondControllerMissing }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_site_report_age_seconds{site="eu"}', values: "0+60x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondSiteSilent
        exp_alerts:
          - exp_labels: { severity: critical, site: eu }
            exp_annotations:
              summary: A site does not report to its home, so rollouts and rollbacks may not reach it.
              runbook: docs/operations/troubleshooting.md#a-site-is-cut-off-or-behind
  - interval: 1m
    input_series:
      - { series: 'headpond_master_site_report_age_seconds{site="eu"}', values: "5x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondSiteSilent }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_site_changes_pending{site="eu"}', values: "1x70" }
      - { series: 'headpond_master_site_changes_pending{site="us"}', values: "0x70" }
      - { series: 'headpond_master_site_versions_not_ready{site="us"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondSiteBehind
        exp_alerts:
          - exp_labels: { severity: warning, site: eu }
            exp_annotations:
              summary: A site has not applied home's changes, or lacks a version that a policy wants there.
              runbook: docs/operations/troubleshooting.md#a-site-is-cut-off-or-behind
          - exp_labels: { severity: warning, site: us }
            exp_annotations:
              summary: A site has not applied home's changes, or lacks a version that a policy wants there.
              runbook: docs/operations/troubleshooting.md#a-site-is-cut-off-or-behind
  - interval: 1m
    input_series:
      - { series: 'headpond_master_site_changes_pending{site="eu"}', values: "0x70" }
      - { series: 'headpond_master_site_versions_not_ready{site="eu"}', values: "0x45 1x25" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondSiteBehind }]
  - interval: 1m
    input_series:
      - { series: "headpond_master_home_silence_seconds", values: "0+60x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondHomeUnreachable
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: This site gets no replies from its home, so only cached models start.
              runbook: docs/operations/troubleshooting.md#a-site-is-cut-off-or-behind
  - interval: 1m
    input_series:
      - { series: "headpond_master_home_silence_seconds", values: "10x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondHomeUnreachable }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_home_state{state="refused"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondHomeRefused
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: This site has not joined its home, or home refuses it.
              runbook: docs/operations/troubleshooting.md#a-site-is-cut-off-or-behind
  - interval: 1m
    input_series:
      - { series: 'headpond_master_home_state{state="joined"}', values: "1x70" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondHomeRefused }]
  - interval: 1m
    input_series:
      - { series: "headpond_master_home_changes_failing", values: "2x70" }
    alert_rule_test:
      - eval_time: 1h
        alertname: HeadpondHomeChangesFailing
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: This site cannot apply its home's changes. headpond doctor says why.
              runbook: docs/operations/troubleshooting.md#a-site-is-cut-off-or-behind
  - interval: 1m
    input_series:
      - { series: "headpond_master_home_changes_failing", values: "2x50 0x20" }
    alert_rule_test: [{ eval_time: 1h, alertname: HeadpondHomeChangesFailing }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_findings{code="quota",state="warning"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 65m
        alertname: HeadpondTeamAtQuota
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A team has used 90 % of its quota on a worker. headpond quota ls names it.
              runbook: docs/operations/troubleshooting.md#a-team-is-at-its-quota
  - interval: 1m
    input_series:
      - { series: 'headpond_master_findings{code="hub",state="warning"}', values: "1x70" }
    alert_rule_test: [{ eval_time: 65m, alertname: HeadpondTeamAtQuota }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_findings{code="mount",state="warning"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 65m
        alertname: HeadpondMountFailing
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: All requests to an under store fail. headpond doctor names the mount and the error.
              runbook: docs/operations/troubleshooting.md#under-stores
  - interval: 1m
    input_series:
      - { series: 'headpond_master_findings{code="hub",state="warning"}', values: "1x70" }
    alert_rule_test: [{ eval_time: 65m, alertname: HeadpondMountFailing }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_findings{code="no-workers",state="warning"}', values: "1x70" }
    alert_rule_test:
      - eval_time: 65m
        alertname: HeadpondCheckFailing
        exp_alerts:
          - exp_labels: { severity: warning, code: no-workers }
            exp_annotations:
              summary: A check has reported a problem or warning for an hour. headpond doctor has the remedy.
              runbook: docs/operations/troubleshooting.md#a-check-fails
  - interval: 1m
    input_series:
      - { series: 'headpond_master_findings{code="pod-stuck",state="warning"}', values: "1x70" }
    alert_rule_test: [{ eval_time: 65m, alertname: HeadpondCheckFailing }]
  - interval: 1m
    input_series:
      - { series: 'headpond_master_findings{code="version-damaged",state="problem"}', values: "1x70" }
    alert_rule_test:
      - { eval_time: 1m, alertname: HeadpondVersionDamaged }
      - eval_time: 1h
        alertname: HeadpondVersionDamaged
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The version of an alias is damaged or deleted in its store. headpond doctor names the file.
              runbook: docs/operations/troubleshooting.md#an-alias-did-not-move
