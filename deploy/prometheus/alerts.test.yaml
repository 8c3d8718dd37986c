# Tests of the rules that are more than a threshold: promtool test rules alerts.test.yaml

rule_files: [alerts.yaml]
evaluation_interval: 15s

tests:
  - name: a cluster whose observers all stop alerts, and its healthy neighbour does not
    interval: 15s
    external_labels: { quorate_docs: "https://example.com/docs" }
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="o1"}', values: 1 1 0 0 0 }
      - { series: 'quorate_observer_leader{cluster="a", instance="o1"}', values: 1 1 stale }
      - { series: 'up{job="quorate", cluster="b", instance="o2"}', values: 1x4 }
      - { series: 'quorate_observer_leader{cluster="b", instance="o2"}', values: 1x4 }
    alert_rule_test:
      - { alertname: QuorateObserversWithoutLeader, eval_time: 15s }
      - alertname: QuorateObserversWithoutLeader
        eval_time: 1m
        exp_alerts:
          - exp_labels: { cluster: a, severity: critical }
            exp_annotations:
              summary: The observers have no leader, so no lease is renewed.
              runbook_url: https://example.com/docs/runbooks/observers-lost.md

  - name: a certificate of one day alerts only near its end, and one of a year three days before
    interval: 1m
    input_series:
      - { series: 'quorate_tls_certificate_expiry_days{instance="short"}', values: 0.99 0.05 }
      - { series: 'quorate_tls_certificate_validity_days{instance="short"}', values: 1 1 }
      - { series: 'quorate_tls_certificate_expiry_days{instance="long"}', values: 31 2 }
      - { series: 'quorate_tls_certificate_validity_days{instance="long"}', values: 365 365 }
      - { series: 'quorate_tls_ca_expiry_days{instance="short"}', values: 2 2 }
      - { series: 'quorate_tls_ca_validity_days{instance="short"}', values: 2 2 }
    alert_rule_test:
      - { alertname: QuorateCertificateExpiring, eval_time: 0m }
      - { alertname: QuorateCaExpiring, eval_time: 0m }
      - { alertname: QuorateCertificateAboutToExpire, eval_time: 0m }
      - alertname: QuorateCertificateAboutToExpire
        eval_time: 1m
        exp_alerts:
          - exp_labels: { instance: short, severity: critical }
            exp_annotations:
              summary: The certificate or the CA of short expires within 3 days.
              runbook_url: docs/runbooks/certificates.md
          - exp_labels: { instance: long, severity: critical }
            exp_annotations:
              summary: The certificate or the CA of long expires within 3 days.
              runbook_url: docs/runbooks/certificates.md

  - name: only the observer leader decides that a node is down
    interval: 15s
    input_series:
      - { series: 'quorate_observer_leader{instance="o1"}', values: 1x8 }
      - { series: 'quorate_observer_leader{instance="o2"}', values: 0x8 }
      - { series: 'quorate_node_up{instance="o1", node="node-1"}', values: 0x8 }
      - { series: 'quorate_node_up{instance="o1", node="node-2"}', values: 1x8 }
      - { series: 'quorate_node_up{instance="o2", node="node-2"}', values: 0x8 }
    alert_rule_test:
      - alertname: QuorateNodeDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: { node: node-1, severity: warning }
            exp_annotations:
              summary: The data node node-1 is dead or silent.
              runbook_url: docs/runbooks/node-dead.md

  - name: the first refused connection alerts for a while, and one from before the first scrape does not
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="n1"}', values: 1x10 }
      - { series: 'quorate_connections_refused_total{job="quorate", instance="n1", listener="kafka"}', values: _x5 1x5 }
      - { series: 'up{job="quorate", instance="n2"}', values: _x5 1x5 }
      - { series: 'quorate_connections_refused_total{job="quorate", instance="n2", listener="kafka"}', values: _x5 7x5 }
    alert_rule_test:
      - alertname: QuorateConnectionLimit
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: quorate, instance: n1, listener: kafka, severity: critical }
            exp_annotations:
              summary: The kafka listener of n1 is at its connection limit.
              runbook_url: docs/runbooks/connection-limit.md
      - { alertname: QuorateConnectionLimit, eval_time: 10m }

  - name: Kafka groups alert if they rebalance more than once a minute each
    interval: 1m
    input_series:
      - { series: 'quorate_kafka_groups{cluster="few"}', values: 1x20 }
      - { series: 'quorate_kafka_rebalances_total{cluster="few"}', values: 0+3x20 }
      - { series: 'quorate_kafka_groups{cluster="many"}', values: 50x20 }
      - { series: 'quorate_kafka_rebalances_total{cluster="many"}', values: 0+3x20 }
    alert_rule_test:
      - alertname: QuorateKafkaGroupsRebalancing
        eval_time: 20m
        exp_alerts:
          - exp_labels: { cluster: few, severity: warning }
            exp_annotations:
              summary: Kafka groups keep rebalancing.
              runbook_url: docs/operations/kafka.md#groups-keep-rebalancing

  - name: failing uploads give the time left on each data node whose disk fills, and only in their own cluster
    interval: 1m
    input_series:
      - { series: 'quorate_tiered_failing{cluster="a", instance="leader", topic="ledger"}', values: 0x9 1x10 0x5 }
      - { series: 'quorate_tiered_upload_lag_seconds{cluster="a", topic="ledger"}', values: 300+60x20 0x5 }
      - { series: 'quorate_replicas{cluster="a", instance="leader"}', values: 1x25 }
      - { series: 'quorate_disk_free_bytes{cluster="a", instance="leader"}', values: 6600+60x25 }
      - { series: 'quorate_replicas{cluster="a", instance="follower"}', values: 1x25 }
      - { series: 'quorate_disk_free_bytes{cluster="a", instance="follower", directory="data"}', values: 6600-60x25 }
      - { series: 'quorate_disk_free_bytes{cluster="a", instance="follower", directory="wal"}', values: 100x25 }
      - { series: 'quorate_disk_free_bytes{cluster="a", instance="observer"}', values: 6600-60x25 }
      - { series: 'quorate_replicas{cluster="b", instance="other"}', values: 1x25 }
      - { series: 'quorate_disk_free_bytes{cluster="b", instance="other"}', values: 6600-60x25 }
    alert_rule_test:
      - { alertname: QuorateDiskFillingWithoutUploads, eval_time: 9m }
      - alertname: QuorateDiskFillingWithoutUploads
        eval_time: 20m
        exp_alerts:
          - exp_labels: { cluster: a, instance: follower, severity: critical }
            exp_annotations:
              summary: Uploads fail, and the disk of follower is full in 1h 30m 0s.
              runbook_url: docs/runbooks/object-store-unavailable.md
      - { alertname: QuorateDiskFillingWithoutUploads, eval_time: 22m }
      - alertname: QuorateUploadsFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: { cluster: a, topic: ledger, severity: warning }
            exp_annotations:
              summary: A leader of ledger gets errors from the object store.
              runbook_url: docs/runbooks/object-store-unavailable.md
      - alertname: QuorateUploadsLagging
        eval_time: 20m
        exp_alerts:
          - exp_labels: { cluster: a, topic: ledger, severity: warning }
            exp_annotations:
              summary: The uploads of ledger are 25m 0s behind.
              runbook_url: docs/runbooks/object-store-unavailable.md

  - name: reads that keep failing alert, and a single failure does not
    interval: 1m
    input_series:
      - { series: 'quorate_object_store_errors_total{instance="n1", operation="read"}', values: 0+5x10 }
      - { series: 'quorate_object_store_errors_total{instance="n2", operation="read"}', values: 0x8 1x1 }
    alert_rule_test:
      - alertname: QuorateRemoteReadsFailing
        eval_time: 9m
        exp_alerts:
          - exp_labels: { instance: n1, operation: read, severity: warning }
            exp_annotations:
              summary: n1 cannot read from the object store.
              runbook_url: docs/runbooks/object-store-unavailable.md

  - name: one read of a damaged object alerts for an hour
    interval: 1m
    input_series:
      - { series: 'quorate_object_store_damaged_total{instance="n1"}', values: 0x5 1x70 }
    alert_rule_test:
      - alertname: QuorateObjectDamaged
        eval_time: 60m
        exp_alerts:
          - exp_labels: { instance: n1, severity: critical }
            exp_annotations:
              summary: n1 has found a missing or corrupt object.
              runbook_url: docs/runbooks/object-damaged.md
      - { alertname: QuorateObjectDamaged, eval_time: 70m }

  - name: records that were deleted unread alert, also if the consumer has moved past them at once
    interval: 15s
    input_series:
      - { series: 'quorate_group_deleted_unread_records{cluster="a", group="stopped"}', values: 900x4 }
      - { series: 'quorate_group_deleted_unread_records{cluster="b", group="running"}', values: 0x4 }
      - { series: 'quorate_group_deleted_unread_skipped_total{cluster="b"}', values: 0 0 7 7 7 }
    alert_rule_test:
      - alertname: QuorateGroupRecordsDeletedUnread
        eval_time: 1m
        exp_alerts:
          - exp_labels: { cluster: a, group: stopped, severity: critical }
            exp_annotations:
              summary: Retention has deleted records that stopped had not acknowledged.
              runbook_url: docs/runbooks/group-lagging.md
          - exp_labels: { cluster: b, severity: critical }
            exp_annotations:
              summary: Retention has deleted records that a group had not acknowledged.
              runbook_url: docs/runbooks/group-lagging.md
