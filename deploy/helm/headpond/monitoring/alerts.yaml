# Prometheus alert rules for one Headpond cluster. `runbook` names a section of the manual.
# Each rule has a test in alerts.test.yaml: promtool test rules alerts.test.yaml
groups:
  - name: headpond
    rules:
      - alert: HeadpondNoLeader
        expr: max(headpond_master_leader) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No master leads, so nothing can be changed or loaded.
          runbook: docs/operations/troubleshooting.md#there-is-no-leader
      - alert: HeadpondMasterNotReady
        expr: headpond_master_ready == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: A master is not ready. The body of its /readyz says why.
          runbook: docs/operations/troubleshooting.md#there-is-no-leader
      - alert: HeadpondMasterStalled
        expr: max by (member) (headpond_master_member_stalled_seconds) > 30
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: A master's writes make no progress. headpond doctor names the cause.
          runbook: docs/operations/troubleshooting.md#a-master-is-slow-or-makes-no-progress
      - alert: HeadpondMasterSlow
        expr: max(headpond_master_findings{code=~"master-slow|master-stalled"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A master's disk or link is slow or loses packets. headpond doctor names it.
          runbook: docs/operations/troubleshooting.md#a-master-is-slow-or-makes-no-progress
      - alert: HeadpondMasterUnreachable
        expr: max(headpond_master_members_unreachable) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: A master is unreachable, so the cluster survives fewer failures.
          runbook: docs/operations/troubleshooting.md#there-is-no-leader
      - alert: HeadpondFilesLost
        expr: max(headpond_master_lost_files) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Files in worker storage have no replica on a live worker.
          runbook: docs/operations/troubleshooting.md#worker-storage-lacks-replicas
      - alert: HeadpondArchiveBlocked
        expr: max by (mount) (headpond_master_archive_failing + headpond_master_archive_backlog_full) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Copies to an archive fail, or its backlog is full and writes are refused.
          runbook: docs/operations/troubleshooting.md#an-archive-is-behind
      - alert: HeadpondGatewayErrors
        expr: sum by (gateway) (rate(headpond_gateway_requests_total{result=~"unavailable|server_error"}[5m])) / sum by (gateway) (rate(headpond_gateway_requests_total[5m])) > 0.05
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: More than 5 % of the requests to a gateway fail.
          runbook: docs/operations/troubleshooting.md#a-gateway-fails-requests
      - alert: HeadpondLoadStalled
        expr: max(headpond_master_loads_stalled) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: A running load receives no data.
          runbook: docs/operations/troubleshooting.md#a-load-is-slow
      - alert: HeadpondReaderWaiting
        expr: max by (cause) (headpond_worker_oldest_wait_seconds{cause!~"transferring|verifying"}) > 120
        labels: { severity: critical }
        annotations:
          summary: A reader has waited for two minutes. headpond why names it and the cause.
          runbook: docs/operations/troubleshooting.md#a-reader-is-waiting
      - alert: HeadpondMastersDiverged
        expr: max(headpond_master_states_differ) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Masters that have applied the same entries have different states.
          runbook: docs/operations/troubleshooting.md#the-masters-states-differ
      - alert: HeadpondMasterDiskFull
        expr: headpond_master_disk_free_bytes < 2^30
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: A master's disk has less than 1 GiB free. A master stops when it cannot write its journal.
          runbook: docs/operations/troubleshooting.md#a-disk-is-full-or-has-failed
      - alert: HeadpondCertificateExpiring
        expr: headpond_tls_expiry_days < 7
        labels: { severity: critical }
        annotations:
          summary: A certificate expires within a week.
          runbook: docs/operations/troubleshooting.md#tls
      - alert: HeadpondLoadFailed
        expr: sum(increase(headpond_master_loads_total{state=~"failed|partial"}[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: A load has failed. headpond jobs ls shows it.
          runbook: docs/operations/troubleshooting.md#a-model-is-not-ready
      - alert: HeadpondFusePublishFailed
        expr: sum by (instance) (increase(headpond_fuse_publish_failures_total[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: A file written to a FUSE mount was not published. headpond fuse status shows why.
          runbook: docs/operations/troubleshooting.md#a-file-written-to-a-fuse-mount-is-missing-on-other-nodes
      - alert: HeadpondModelBelowTarget
        expr: max(headpond_master_models_below_target) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: A model is READY on fewer workers than its policy wants. headpond why gives the cause.
          runbook: docs/operations/troubleshooting.md#a-model-is-not-ready
      - alert: HeadpondRolloutBlocked
        expr: max by (cause) (headpond_master_rollouts_blocked{cause!="held"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: A policy cannot roll out a version. headpond policy ls says why.
          runbook: docs/operations/troubleshooting.md#an-alias-did-not-move
      - alert: HeadpondRolloutWorkloadFailed
        expr: max(headpond_master_rollout_workloads{state=~"failed|unknown"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: A workload that follows an alias has failed or is not reported. headpond rollout status names the pod.
          runbook: docs/operations/troubleshooting.md#an-alias-did-not-move
      - alert: HeadpondRolloutAborted
        expr: max(headpond_master_rollouts_auto_aborted) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A policy has rejected a version on which most engines failed. See headpond rollout status; headpond rollout retry undoes it.
          runbook: docs/operations/troubleshooting.md#an-alias-did-not-move
      - alert: HeadpondVersionDamaged
        expr: max(headpond_master_findings{code="version-damaged"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The version of an alias is damaged or deleted in its store. headpond doctor names the file.
          runbook: docs/operations/troubleshooting.md#an-alias-did-not-move
      - alert: HeadpondRejectedVersionInUse
        expr: max(headpond_master_rejected_versions_in_use) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: A version that was rolled back is still served or in use. headpond rollout status says where.
          runbook: docs/operations/troubleshooting.md#an-alias-did-not-move
      - alert: HeadpondRolloutHeldByRestore
        expr: max(headpond_master_rollouts{state="restored"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: Aliases are held since a restore. Check them, and run headpond rollout resume.
          runbook: docs/operations/troubleshooting.md#an-alias-did-not-move
      - alert: HeadpondWorkersLost
        expr: max(headpond_master_workers{state="lost"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Workers have stopped responding.
          runbook: docs/operations/troubleshooting.md#a-worker-does-not-join
      - alert: HeadpondWorkerDetached
        expr: headpond_worker_masters_attached == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A worker reaches no master.
          runbook: docs/operations/troubleshooting.md#a-worker-does-not-join
      - alert: HeadpondWorkerSlow
        expr: headpond_worker_slow == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: A worker is much slower than its peers.
          runbook: docs/operations/troubleshooting.md#a-load-is-slow
      - alert: HeadpondCacheDirectoryFailed
        expr: headpond_worker_directory_state{state="failed"} == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A cache directory is out of service.
          runbook: docs/operations/troubleshooting.md#a-disk-is-full-or-has-failed
      - alert: HeadpondCorruptData
        expr: increase(headpond_worker_damaged_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: A worker found corrupt data, and fetched it again.
          runbook: docs/operations/troubleshooting.md#a-worker-found-corrupt-data
      - alert: HeadpondFilesUnderReplicated
        expr: max(headpond_master_lacking_files) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Files in worker storage have too few replicas.
          runbook: docs/operations/troubleshooting.md#worker-storage-lacks-replicas
      - alert: HeadpondArchiveBehind
        expr: max by (mount) (headpond_master_archive_backlog_age_seconds) > 1800
        labels: { severity: warning }
        annotations:
          summary: A file has waited more than 30 minutes for its archive.
          runbook: docs/operations/troubleshooting.md#an-archive-is-behind
      - alert: HeadpondArchiveMissesFiles
        expr: max by (mount) (headpond_master_archive_missed_files) > 0
        labels: { severity: warning }
        annotations:
          summary: Files are deleted before their archive has them, so it may have no whole checkpoint.
          runbook: docs/operations/troubleshooting.md#an-archive-is-behind
      - alert: HeadpondFrequentElections
        expr: max(changes(headpond_journal_term[15m])) > 3
        labels: { severity: warning }
        annotations:
          summary: The leader changes often.
          runbook: docs/operations/troubleshooting.md#there-is-no-leader
      - alert: HeadpondStoreNotResponding
        expr: max(headpond_master_open_intents) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Changes are waiting for an under store.
          runbook: docs/operations/troubleshooting.md#under-stores
      - alert: HeadpondOriginThrottling
        expr: sum by (mount) (increase(headpond_master_origin_throttles_total[15m])) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: An under store keeps throttling requests.
          runbook: docs/operations/troubleshooting.md#a-load-is-slow
      - alert: HeadpondBudgetNearlySpent
        expr: max by (budget) (headpond_master_egress_budget_state) == 1
        labels: { severity: warning }
        annotations:
          summary: An egress budget is more than 80 % spent.
          runbook: docs/operations/troubleshooting.md#a-budget-is-spent
      - alert: HeadpondBudgetSpent
        expr: max by (budget) (headpond_master_egress_budget_state) == 2
        labels: { severity: warning }
        annotations:
          summary: An egress budget is spent. If it is hard, loads wait.
          runbook: docs/operations/troubleshooting.md#a-budget-is-spent
      - alert: HeadpondClockWrong
        expr: max by (machine) (abs(headpond_master_clock_offset_seconds)) > 10
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: A machine's clock is more than 10 s off.
          runbook: docs/operations/troubleshooting.md#a-clock-is-wrong
      - alert: HeadpondBlockMapFull
        expr: increase(headpond_master_block_map_refused_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: A master cannot record everything that workers cache.
          runbook: docs/operations/troubleshooting.md#the-block-map-is-full
      - alert: HeadpondMastersDown
        expr: absent(headpond_master_leader)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "No master is scraped: all are down, or Prometheus does not select them."
          runbook: docs/operations/troubleshooting.md#there-is-no-leader
      - alert: HeadpondVolumesFailing
        expr: sum by (code) (increase(headpond_csi_requests_total{method="NodePublishVolume",code!="OK"}[10m])) > 0
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: Pods have waited 20 minutes for model volumes. headpond why names them.
          runbook: docs/operations/troubleshooting.md#a-pod-with-a-model-volume-does-not-start
      - alert: HeadpondLazyMountFailing
        expr: headpond_csi_lazy_mounts{state="failing"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Reads of a lazy volume fail, because its node has had no worker for too long.
          runbook: docs/operations/troubleshooting.md#an-engine-on-a-lazy-volume-hangs-or-crashes
      - alert: HeadpondCachedModelDegraded
        expr: max(headpond_controller_cached_models{state="degraded"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: A CachedModel is degraded. Its conditions say why.
          runbook: docs/operations/troubleshooting.md#a-cachedmodel-does-not-become-ready
      - alert: HeadpondControllerFailing
        expr: sum(increase(headpond_controller_passes_total{outcome="failed"}[5m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The controller keeps failing, so CachedModel resources and startup taints wait.
          runbook: docs/operations/troubleshooting.md#a-cachedmodel-does-not-become-ready
      - alert: HeadpondPodStuck
        expr: max(headpond_master_findings{code="pod-stuck"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: A pod cannot mount its model. headpond doctor names it and the cause.
          runbook: docs/operations/troubleshooting.md#a-pod-with-a-model-volume-does-not-start
      - alert: HeadpondControllerMissing
        expr: max(headpond_master_findings{code="controller"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The controller does not report, or reports a problem, so stuck pods go unnoticed.
          runbook: docs/operations/troubleshooting.md#a-cachedmodel-does-not-become-ready
      - alert: HeadpondSiteSilent
        expr: max by (site) (headpond_master_site_report_age_seconds) > 60
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: A site does not report to its home, so rollouts and rollbacks may not reach it.
          runbook: docs/operations/troubleshooting.md#a-site-is-cut-off-or-behind
      - alert: HeadpondSiteBehind
        expr: max by (site) (headpond_master_site_changes_pending) > 0 or max by (site) (headpond_master_site_versions_not_ready) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: A site has not applied home's changes, or lacks a version that a policy wants there.
          runbook: docs/operations/troubleshooting.md#a-site-is-cut-off-or-behind
      - alert: HeadpondHomeUnreachable
        expr: max(headpond_master_home_silence_seconds) > 60
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: This site gets no replies from its home, so only cached models start.
          runbook: docs/operations/troubleshooting.md#a-site-is-cut-off-or-behind
      - alert: HeadpondHomeRefused
        expr: max(headpond_master_home_state{state!="joined"}) > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: This site has not joined its home, or home refuses it.
          runbook: docs/operations/troubleshooting.md#a-site-is-cut-off-or-behind
      - alert: HeadpondHomeChangesFailing
        expr: max(headpond_master_home_changes_failing) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: This site cannot apply its home's changes. headpond doctor says why.
          runbook: docs/operations/troubleshooting.md#a-site-is-cut-off-or-behind
      - alert: HeadpondTeamAtQuota
        expr: max(headpond_master_findings{code="quota"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: A team has used 90 % of its quota on a worker. headpond quota ls names it.
          runbook: docs/operations/troubleshooting.md#a-team-is-at-its-quota
      - alert: HeadpondMountFailing
        expr: max(headpond_master_findings{code="mount"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: All requests to an under store fail. headpond doctor names the mount and the error.
          runbook: docs/operations/troubleshooting.md#under-stores
      # Every finding that has no rule of its own, and is more than advice.
      - alert: HeadpondCheckFailing
        expr: max by (code) (headpond_master_findings{code!~"no-leader|master-down|master-slow|master-stalled|states|worker-lost|pod-stuck|version-damaged|controller|wait|policy|budget|archive|quota|mount|site|site-silent|home|unstriped-drives"}) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: A check has reported a problem or warning for an hour. headpond doctor has the remedy.
          runbook: docs/operations/troubleshooting.md#a-check-fails
