# promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: a node that does not respond is reported as lost, not as a split network
    interval: 1m
    input_series:
      - { series: 'up{job="shoal", instance="n1"}', values: "1x20" }
      - { series: 'up{job="shoal", instance="n2"}', values: "1x20" }
      - { series: 'up{job="shoal", instance="n3"}', values: "1 1 0x18" }
      - { series: 'shoal_members_reachable{instance="n1"}', values: "3 3 2x18" }
      - { series: 'shoal_members_reachable{instance="n2"}', values: "3 3 2x18" }
    alert_rule_test:
      - { alertname: ShoalNodeDown, eval_time: 6m }
      - alertname: ShoalNodeDown
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: page, job: shoal, instance: n3 }
            exp_annotations: { summary: "n3 does not respond", runbook: docs/runbooks/lost-node.md }
      - { alertname: ShoalNetworkSplit, eval_time: 15m }

  - name: under-replicated partitions are reported once for the cluster, but not for a restart
    interval: 1m
    input_series:
      - { series: 'shoal_partitions_under_replicated{instance="n1"}', values: "192x3 0x3 192x20" }
      - { series: 'shoal_partitions_under_replicated{instance="n2"}', values: "192x3 0x3 192x20" }
    alert_rule_test:
      - { alertname: ShoalUnderReplicated, eval_time: 20m }
      - alertname: ShoalUnderReplicated
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations: { summary: "192 partitions lack a complete and working replica; stop no other node", runbook: docs/runbooks/lost-node.md }

  - name: running nodes that do not reach each other are reported as a split network
    interval: 1m
    input_series:
      - { series: 'up{job="shoal", instance="n1"}', values: "1x20" }
      - { series: 'up{job="shoal", instance="n2"}', values: "1x20" }
      - { series: 'shoal_members_reachable{instance="n1"}', values: "1x20" }
      - { series: 'shoal_members_reachable{instance="n2"}', values: "2x20" }
    alert_rule_test:
      - alertname: ShoalNetworkSplit
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: page, instance: n1 }
            exp_annotations: { summary: "n1 does not reach all running nodes", runbook: docs/runbooks/split-network.md }

  - name: errors that clients cause are not reported as failures of the cluster
    interval: 1m
    input_series:
      - { series: 'shoal_request_duration_seconds_count{operation="get", outcome="ok"}', values: "0+100x40" }
      - { series: 'shoal_request_duration_seconds_count{operation="get", outcome="forbidden"}', values: "0+100x40" }
      - { series: 'shoal_request_duration_seconds_count{operation="write", outcome="unavailable"}', values: "0x20 0+50x20" }
    alert_rule_test:
      - { alertname: ShoalRequestsFail, eval_time: 20m }
      - alertname: ShoalRequestsFail
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations: { summary: "20% of the requests fail because nodes, memory or disk space are missing", runbook: docs/metrics.md }

  - name: a node's problem is reported when it has lasted for a while, not before
    interval: 1m
    input_series:
      - { series: 'shoal_ready{instance="n1"}', values: "0x30" }
      - { series: 'shoal_ready{instance="n2"}', values: "1x30" }
      - { series: 'shoal_disk_low{instance="n1"}', values: "0x5 1x25" }
      - { series: 'shoal_damaged_rows{instance="n1"}', values: "2x30" }
      - { series: 'shoal_damaged_rows{instance="n2"}', values: "2 2 0x28" }
      - { series: 'shoal_storage_pressure_ratio{instance="n1"}', values: "0.75x30" }
      - { series: 'shoal_storage_pressure_ratio{instance="n2"}', values: "0.5x30" }
      - { series: 'shoal_hints_oldest_seconds{instance="n1"}', values: "3600+60x30" }
      - { series: 'shoal_repair_clean_age_seconds{instance="n1"}', values: "21600+60x30" }
    alert_rule_test:
      - { alertname: ShoalNodeNotReady, eval_time: 4m }
      - alertname: ShoalNodeNotReady
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: page, instance: n1 }
            exp_annotations:
              summary: "n1 runs but accepts no requests; its /readyz prints the reason"
              runbook: docs/runbooks/lost-node.md
      - { alertname: ShoalDiskNearlyFull, eval_time: 5m }
      - alertname: ShoalDiskNearlyFull
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: page, instance: n1 }
            exp_annotations:
              summary: "n1 refuses writes: its disk is nearly full"
              runbook: docs/runbooks/full-disk.md
      - { alertname: ShoalDamagedRows, eval_time: 14m }
      - alertname: ShoalDamagedRows
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: n1 }
            exp_annotations:
              summary: "n1 has 2 damaged rows that were not restored yet"
              runbook: docs/runbooks/damaged-disk.md
      - alertname: ShoalWriteBackpressure
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: n1 }
            exp_annotations:
              summary: "n1 receives more writes than its disk can store"
              runbook: docs/runbooks/growing.md
      - { alertname: ShoalHintsWait, eval_time: 0m }
      - alertname: ShoalHintsWait
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: n1 }
            exp_annotations:
              summary: "n1 has kept writes for a lost node for 1h 1m 0s"
              runbook: docs/runbooks/lost-node.md
      - { alertname: ShoalAntiEntropyLate, eval_time: 0m }
      - alertname: ShoalAntiEntropyLate
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: n1 }
            exp_annotations:
              summary: "n1 has a partition that was not equal to another replica for 6h 1m 0s"
              runbook: docs/metrics.md

  - name: an upgrade may take a day
    interval: 5m
    input_series:
      - { series: 'shoal_build_info{instance="n1", version="0.3.0"}', values: "1x320" }
      - { series: 'shoal_build_info{instance="n2", version="0.3.0"}', values: "1x320" }
      - { series: 'shoal_build_info{instance="n3", version="0.4.0"}', values: "1x320" }
    alert_rule_test:
      - { alertname: ShoalVersionsDiffer, eval_time: 23h }
      - alertname: ShoalVersionsDiffer
        eval_time: 25h
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations:
              summary: "nodes of 2 versions run: an upgrade was not finished"
              runbook: docs/runbooks/upgrading.md

  - name: a horizon that waits over a weekend is not reported, and one that waits longer names its node
    interval: 1m
    input_series:
      - { series: 'shoal_horizon_awaited_days{instance="n1",node="n3"}', values: "2x40 3x40" }
    alert_rule_test:
      - { alertname: ShoalTombstoneGcStalled, eval_time: 40m }
      - alertname: ShoalTombstoneGcStalled
        eval_time: 75m
        exp_alerts:
          - exp_labels: { severity: ticket, node: n3 }
            exp_annotations:
              summary: "tombstone GC has been stalled for 3 days, and waits for n3: start or repair it, or run `shoal cluster remove n3`"
              runbook: docs/runbooks/away-node.md

  - name: a stalled repair is reported when it lasts, and a large collection once for all its replicas
    interval: 1m
    input_series:
      - { series: 'shoal_repair_stalled_partitions{instance="n1"}', values: "0 2x10" }
      - { series: 'shoal_large_collections{instance="n1"}', values: "0 1" }
      - { series: 'shoal_large_collections{instance="n2"}', values: "0 1" }
    alert_rule_test:
      - { alertname: ShoalRepairStalled, eval_time: 4m }
      - alertname: ShoalRepairStalled
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: page, instance: n1 }
            exp_annotations:
              summary: "repair makes no progress on n1; `shoal repair status` names partition, peer and cause"
              runbook: docs/runbooks/stalled-repair.md
      - { alertname: ShoalCollectionTooLarge, eval_time: 0m }
      - alertname: ShoalCollectionTooLarge
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations:
              summary: "a collection outgrows its nodes; `shoal status` names it"
              runbook: docs/runbooks/growing.md

  - name: files that were set aside are reported
    interval: 1m
    input_series:
      - { series: 'shoal_set_aside_directories{instance="n1"}', values: "0 1" }
    alert_rule_test:
      - { alertname: ShoalFilesSetAside, eval_time: 0m }
      - alertname: ShoalFilesSetAside
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: n1 }
            exp_annotations:
              summary: "n1 has set outdated or damaged files aside: save what only they have with `shoal store export`, then delete them"
              runbook: docs/runbooks/away-node.md

  - name: a quota is reported if it is exceeded for long, and not after one burst
    interval: 1m
    input_series:
      - { series: 'shoal_tenant_quota_exceeded_total{credential="shop", quota="rate"}', values: "0+10x30" }
      - { series: 'shoal_tenant_quota_exceeded_total{credential="import", quota="rate"}', values: "0x17 500x12" }
    alert_rule_test:
      - alertname: ShoalQuotaExceeded
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: ticket, credential: shop, quota: rate }
            exp_annotations: { summary: "requests of shop keep exceeding the quota rate", runbook: docs/tenants.md }

  - name: slow requests are reported for each operation
    interval: 1m
    input_series:
      - { series: 'shoal_quorum_duration_seconds_bucket{operation="read", le="0.001"}', values: "0+100x30" }
      - { series: 'shoal_quorum_duration_seconds_bucket{operation="read", le="+Inf"}', values: "0+100x30" }
      - { series: 'shoal_quorum_duration_seconds_bucket{operation="write", le="0.512"}', values: "0+90x30" }
      - { series: 'shoal_quorum_duration_seconds_bucket{operation="write", le="1.024"}', values: "0+100x30" }
      - { series: 'shoal_quorum_duration_seconds_bucket{operation="write", le="+Inf"}', values: "0+100x30" }
    alert_rule_test:
      - alertname: ShoalSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: ticket, operation: write }
            exp_annotations:
              summary: "one write in a hundred waits for its quorum for more than 972.8ms"
              runbook: docs/metrics.md
