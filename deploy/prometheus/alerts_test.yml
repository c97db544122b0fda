# promtool test rules alerts_test.yml

rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: a healthy cluster raises no alert
    interval: 1m
    input_series:
      - {series: 'up{job="namestore", instance="n1"}', values: 1x120}
      - {series: 'up{job="namestore", instance="n2"}', values: 1x120}
      - {series: 'process_start_time_seconds{job="namestore", instance="n1"}', values: 100x120}
      - {series: 'namestore_serving{job="namestore", instance="n1"}', values: 1x120}
      - {series: 'namestore_serving{job="namestore", instance="n2"}', values: 0x120}
      - {series: 'namestore_calls_total{job="namestore", instance="n1", method="Register", code="OK"}', values: 0+1000x120}
      - {series: 'namestore_calls_total{job="namestore", instance="n1", method="Register", code="UNAVAILABLE"}', values: 0+1x120}
      - {series: 'namestore_raft_leader_changes_total{job="namestore", instance="n1"}', values: 1x60 3x60}
      - {series: 'namestore_raft_peer_lag_entries{job="namestore", instance="n1", peer="n2"}', values: 50x120}
      - {series: 'namestore_replication_delay_seconds{job="namestore", instance="n1"}', values: 0.3x118 3 0.3}
      - {series: 'namestore_disk_free_bytes{job="namestore", instance="n1"}', values: 5000000000x120}
      - {series: 'namestore_certificate_expiry_timestamp_seconds{job="namestore", instance="n1", file="node.pem"}', values: 9000000x120}
      - {series: 'namestore_backup_last_success_timestamp_seconds{job="namestore", instance="n1"}', values: 0+60x120}
      - {series: 'namestore_backup_last_success_timestamp_seconds{job="namestore", instance="n2"}', values: 0x120}
      - {series: 'namestore_oldest_claim_age_seconds{job="namestore", instance="n1"}', values: 50x120}
      - {series: 'namestore_oldest_claim_age_seconds{job="namestore", instance="n2"}', values: 0+60x120}
      - {series: 'namestore_warnings{job="namestore", instance="n1"}', values: 0x60 2x5 0x60}
    promql_expr_test:
      - {expr: count(ALERTS), eval_time: 2h, exp_samples: []}

  - name: each fault raises its alert
    interval: 1m
    input_series:
      - {series: 'up{job="namestore", instance="n1"}', values: 1x120}
      - {series: 'up{job="namestore", instance="n2"}', values: 0x120}
      - {series: 'process_start_time_seconds{job="namestore", instance="n1"}', values: 0+60x120}
      - {series: 'namestore_serving{job="namestore", instance="n1"}', values: 0x120}
      - {series: 'namestore_calls_total{job="namestore", instance="n1", method="Register", code="OK"}', values: 0+90x120}
      - {series: 'namestore_calls_total{job="namestore", instance="n1", method="Register", code="UNAVAILABLE"}', values: 0+10x120}
      - {series: 'namestore_raft_leader_changes_total{job="namestore", instance="n1"}', values: 0+1x120}
      - {series: 'namestore_raft_peer_lag_entries{job="namestore", instance="n1", peer="n2"}', values: 20000x120}
      - {series: 'namestore_replication_delay_seconds{job="namestore", instance="n1"}', values: 0+60x120}
      - {series: 'namestore_disk_free_bytes{job="namestore", instance="n1"}', values: 500000000x120}
      - {series: 'namestore_certificate_expiry_timestamp_seconds{job="namestore", instance="n1", file="node.pem"}', values: 600000x120}
      - {series: 'namestore_backup_last_success_timestamp_seconds{job="namestore", instance="n1"}', values: 60x120}
      - {series: 'namestore_oldest_claim_age_seconds{job="namestore", instance="n1"}', values: 0+60x120}
      - {series: 'namestore_warnings{job="namestore", instance="n1"}', values: 2x120}
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="NamestoreUnavailable", severity="page"}', value: 1}
          - {labels: '{alertname="NamestoreNodeDown", severity="ticket"}', value: 1}
          - {labels: '{alertname="NamestoreWarnings", severity="ticket"}', value: 1}
          - {labels: '{alertname="NamestorePendingNameOld", severity="ticket"}', value: 1}
          - {labels: '{alertname="NamestoreBackupOld", severity="ticket"}', value: 1}
          - {labels: '{alertname="NamestoreNodeRestarts", severity="ticket"}', value: 1}
          - {labels: '{alertname="NamestoreCallsFail", severity="page"}', value: 1}
          - {labels: '{alertname="NamestoreLeaderChanges", severity="ticket"}', value: 1}
          - {labels: '{alertname="NamestoreNodeLags", severity="ticket"}', value: 1}
          - {labels: '{alertname="NamestoreReplicationDelay", severity="ticket"}', value: 1}
          - {labels: '{alertname="NamestoreDiskFull", severity="page"}', value: 1}
          - {labels: '{alertname="NamestoreCertificateExpires", severity="page"}', value: 1}

  - name: a cluster whose nodes are all down is unavailable
    interval: 1m
    input_series:
      - {series: 'up{job="namestore", instance="n1"}', values: 0x10}
      - {series: 'up{job="namestore", instance="n2"}', values: 0x10}
    promql_expr_test:
      - expr: ALERTS{alertname="NamestoreUnavailable"}
        eval_time: 3m
        exp_samples:
          - labels: 'ALERTS{alertname="NamestoreUnavailable", alertstate="firing", job="namestore", severity="page"}'
            value: 1

  - name: a missing link raises an alert, unless it returns soon or its peer is down
    interval: 1m
    input_series:
      - {series: 'namestore_info{job="namestore", instance="n2", node="n2"}', values: 1x10}
      - {series: 'namestore_info{job="namestore", instance="n3", node="n3"}', values: 1x10}
      - {series: 'namestore_info{job="namestore-other", instance="n4", node="n4"}', values: 1x10}
      - {series: 'namestore_raft_peer_connected{job="namestore", instance="n1", peer="n2"}', values: 1x7 0 0 1}
      - {series: 'namestore_raft_peer_connected{job="namestore", instance="n2", peer="n3"}', values: 0x10}
      - {series: 'namestore_raft_peer_connected{job="namestore", instance="n2", peer="n4"}', values: 0x10}
    promql_expr_test:
      - expr: count by (alertname, instance, peer) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="NamestoreLinkMissing", instance="n2", peer="n3"}', value: 1}

  - name: a cluster whose time is ahead or behind raises an alert, unless that passes
    interval: 1m
    input_series:
      - {series: 'namestore_time_offset_seconds{job="namestore-ahead"}', values: 5184000x10}
      - {series: 'namestore_time_offset_seconds{job="namestore-behind"}', values: -600x10}
      - {series: 'namestore_time_offset_seconds{job="namestore"}', values: 0x8 -5184000 0}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="NamestoreTimeDiffers", job="namestore-ahead"}', value: 1}
          - {labels: '{alertname="NamestoreTimeDiffers", job="namestore-behind"}', value: 1}

  - name: a monitor that is blind, or cannot replace a voter, raises its alerts
    interval: 1m
    input_series:
      - {series: 'up{job="monitor-namestore-down"}', values: 0x60}
      - {series: 'namestore_monitor_last_look_timestamp_seconds{job="monitor-namestore-blind"}', values: 0x60}
      - {series: 'namestore_monitor_missing_voters{job="monitor-namestore-stuck"}', values: 1x60}
      - {series: 'namestore_monitor_failed_creations_total{job="monitor-namestore-stuck"}', values: 0+1x60}
      - {series: 'up{job="monitor-namestore"}', values: 1x60}
      - {series: 'namestore_monitor_last_look_timestamp_seconds{job="monitor-namestore"}', values: 0+60x60}
      - {series: 'namestore_monitor_missing_voters{job="monitor-namestore"}', values: 0x40 1x20}
      - {series: 'namestore_monitor_failed_commands_total{job="monitor-namestore"}', values: 0x40 1x20}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="NamestoreMonitorBlind", job="monitor-namestore-down"}', value: 1}
          - {labels: '{alertname="NamestoreMonitorBlind", job="monitor-namestore-blind"}', value: 1}
          - {labels: '{alertname="NamestoreVoterNotReplaced", job="monitor-namestore-stuck"}', value: 1}
          - {labels: '{alertname="NamestoreHostsFail", job="monitor-namestore-stuck"}', value: 1}

  - name: agents that are down or unreachable, or find a gap, raise their alerts
    interval: 1m
    input_series:
      - {series: 'up{job="agent-namestore-down", instance="a1"}', values: 0x30}
      - {series: 'namestore_agent_gaps{job="agent-namestore-gap"}', values: 1x30}
      - {series: 'namestore_agent_routes{job="agent-namestore-cut", state="working"}', values: 0x30}
      - {series: 'namestore_agent_routes{job="agent-namestore-cut", state="broken"}', values: 2x30}
      - {series: 'namestore_agent_routes{job="agent-namestore-eu", state="working"}', values: 1x30}
      - {series: 'namestore_agent_routes{job="agent-namestore-eu", state="broken"}', values: 1x30}
      - {series: 'namestore_agent_routes{job="agent-namestore-new", state="working"}', values: 0x30}
      - {series: 'namestore_agent_routes{job="agent-namestore-new", state="broken"}', values: 0x30}
      - {series: 'up{job="agent-namestore-eu", instance="a1"}', values: 0x30}
      - {series: 'up{job="agent-namestore-eu", instance="a2"}', values: 1x30}
      - {series: 'namestore_agent_gaps{job="agent-namestore-eu"}', values: 0x25 1x5}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="NamestoreAgentsDown", job="agent-namestore-down"}', value: 1}
          - {labels: '{alertname="NamestoreAgentsUnreachable", job="agent-namestore-cut"}', value: 1}
          - {labels: '{alertname="NamestoreProtectionGap", job="agent-namestore-gap"}', value: 1}

  - name: a neglected database, a copy and a newly shared name raise their alerts; a node that lags does not
    interval: 1m
    input_series:
      - {series: 'namestore_label_last_sweep_timestamp_seconds{job="namestore", database="eu", instance="n1"}', values: 0+60x90}
      - {series: 'namestore_label_last_sweep_timestamp_seconds{job="namestore", database="eu", instance="n2"}', values: 0x90}
      - {series: 'namestore_label_last_sweep_timestamp_seconds{job="namestore", database="us"}', values: 0x90}
      - {series: 'namestore_label_last_comparison_timestamp_seconds{job="namestore", database="eu"}', values: -604800x90}
      - {series: 'namestore_label_last_comparison_timestamp_seconds{job="namestore", database="us"}', values: -700000x90}
      - {series: 'namestore_label_refused_copies{job="namestore", database="eu"}', values: 0x90}
      - {series: 'namestore_label_refused_copies{job="namestore", database="us"}', values: 1x90}
      - {series: 'namestore_shared_names{job="namestore"}', values: 7x30 5x30 6x30}
      - {series: 'namestore_shared_names{job="namestore-old", instance="n1"}', values: 7x90}
      - {series: 'namestore_shared_names{job="namestore-old", instance="n2"}', values: 0x30 7x60}
    promql_expr_test:
      - expr: count by (alertname, job, database) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="NamestoreSweepMissing", job="namestore", database="us"}', value: 1}
          - {labels: '{alertname="NamestoreComparisonOld", job="namestore", database="us"}', value: 1}
          - {labels: '{alertname="NamestoreCopyRefused", job="namestore", database="us"}', value: 1}
          - {labels: '{alertname="NamestoreNameShared", job="namestore"}', value: 1}

  - name: two servers raise their alerts, and a failover does not
    interval: 1m
    input_series:
      - {series: 'namestore_label_servers{job="namestore", database="eu"}', values: 1x26 2x3}
      - {series: 'namestore_label_servers{job="namestore", database="us"}', values: 1x20 2x9}
      - {series: 'namestore_agent_other_server_calls_total{job="agent-namestore-eu"}', values: 0x25 2x4}
      - {series: 'namestore_agent_other_server_calls_total{job="agent-namestore-us"}', values: 0x5 1x20 2x3}
    promql_expr_test:
      - expr: count by (alertname, job, database, severity) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="NamestoreTwoServers", job="namestore", database="us", severity="page"}', value: 1}
          - {labels: '{alertname="NamestoreOtherServerRefused", job="agent-namestore-us", severity="page"}', value: 1}

  - name: the alert for names without a row has the command that frees them
    interval: 1m
    input_series:
      - {series: 'namestore_label_names_without_row{job="namestore", database="eu", namespace="post", protected="true"}', values: 0x30}
      - {series: 'namestore_label_names_without_row{job="namestore", database="eu", namespace="user", protected="true"}', values: 3x30}
      - {series: 'namestore_label_names_without_row{job="namestore", database="us", namespace="user", protected="false"}', values: 2x30}
    alert_rule_test:
      - alertname: NamestoreNamesWithoutRow
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: namestore, database: eu, namespace: user, protected: "true", severity: ticket}
            exp_annotations:
              summary: 3 names in user have no row in the database eu
              description: >-
                If a failover or a restore has lost their sign-up or rename, these users cannot repeat it. To free the names,
                add --release to your usual command: namestore-cli protect URL TABLE.COLUMN --namespace user --database eu
                --agent ADDRESSES --release
          - exp_labels: {job: namestore, database: us, namespace: user, protected: "false", severity: ticket}
            exp_annotations:
              summary: 2 names in user have no row in the database us
              description: >-
                If a failover or a restore has lost their sign-up or rename, these users cannot repeat it. To free the names,
                reconcile with fix and release. In Django: manage.py namestore_reconcile --fix --release
