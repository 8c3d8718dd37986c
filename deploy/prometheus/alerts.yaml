# Prometheus alert rules for Quorate. See docs/operations/monitoring.md.
#
# They expect the job `quorate`. To watch several clusters, give the targets of each one a label `cluster`. A runbook's
# address starts with the external label `quorate_docs`; without that label, it is a path in the repository.

groups:
  # Clients are affected.
  - name: quorate-availability
    rules:
      - alert: QuoratePartitionWithoutLeader
        expr: max by (cluster) (quorate_partitions_without_leader) > 0
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: 'Partitions without a leader: {{ $value }}.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/no-leader.md'

      - alert: QuorateObserversWithoutLeader
        expr: count by (cluster) (up{job="quorate"}) unless max by (cluster) (quorate_observer_leader) == 1
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: 'The observers have no leader, so no lease is renewed.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/observers-lost.md'

      - alert: QuorateDirectoryLost
        expr: max by (cluster) (quorate_directory_lost) > 0
        labels:
          severity: critical
        annotations:
          summary: 'The observers have lost the directory, and nothing is served.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/observers-rebuild.md'

      - alert: QuorateLoadShedding
        expr: max by (cluster, topic) (quorate_degraded) > 0
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: 'A leader of {{ $labels.topic }} is behind and refuses publishes.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/log-behind.md'

      # The series appears with its first event, which `increase` alone would miss.
      - alert: QuorateConnectionLimit
        expr: |
          increase(quorate_connections_refused_total[2m]) > 0
          or (
            quorate_connections_refused_total unless quorate_connections_refused_total offset 2m
            and on (job, instance) up offset 2m == 1
          )
        labels:
          severity: critical
        annotations:
          summary: 'The {{ $labels.listener }} listener of {{ $labels.instance }} is at its connection limit.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/connection-limit.md'

  # Redundancy or a guarantee is at risk.
  - name: quorate-redundancy
    rules:
      - alert: QuorateProcessDown
        expr: up{job="quorate"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot be scraped.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/node-dead.md'

      - alert: QuorateNodeDown
        expr: min by (cluster, node) (quorate_node_up and on (cluster, instance) quorate_observer_leader == 1) == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The data node {{ $labels.node }} is dead or silent.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/node-dead.md'

      - alert: QuorateDiskStalled
        expr: quorate_disk_ok == 0
        labels:
          severity: critical
        annotations:
          summary: 'The write-ahead log of {{ $labels.instance }} is stalled or has failed.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/wal-stalled.md'

      - alert: QuorateDiskFull
        expr: quorate_disk_space_level > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} is below its limit of free disk space.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/disk-full.md'

      - alert: QuorateDiskFillingUp
        expr: predict_linear(quorate_disk_free_bytes[1h], 6 * 3600) < 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.directory }} on {{ $labels.instance }} will be full within 6 h.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/disk-full.md'

      - alert: QuorateReplicaQuarantined
        expr: increase(quorate_quarantined_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has quarantined a replica.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/replica-suspect.md'

      - alert: QuorateReplicaLagging
        expr: max by (cluster, node) (quorate_replica_lag_entries) > 5000
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'A replica on the node with ID {{ $labels.node }} is {{ $value }} entries behind.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/replica-lagging.md'

      - alert: QuorateSlowLinks
        expr: quorate_degraded_peers > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has slow links to its peers.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/slow-links.md'

      - alert: QuorateKeyWindowShortened
        expr: max by (cluster, topic) (quorate_key_window_shortened) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.topic }} keeps idempotency keys for less than 24 h.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/keys-short.md'

      - alert: QuorateExpiryPaused
        expr: max by (cluster) (quorate_expiry_paused) > 0
        labels:
          severity: warning
        annotations:
          summary: 'Cluster time has jumped, and retention is paused.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/clock-jump.md'

  # Publishing does not need the object store until a disk is full.
  - name: quorate-tiered-storage
    rules:
      - alert: QuorateUploadsFailing
        expr: max by (cluster, topic) (quorate_tiered_failing) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'A leader of {{ $labels.topic }} gets errors from the object store.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/object-store-unavailable.md'

      # A lag of up to `upload_interval_s` is normal. The threshold is three times its default.
      - alert: QuorateUploadsLagging
        expr: max by (cluster, topic) (quorate_tiered_upload_lag_seconds) > 900
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The uploads of {{ $labels.topic }} are {{ $value | humanizeDuration }} behind.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/object-store-unavailable.md'

      # Only leaders report the failure, but the disks of their followers fill too.
      - alert: QuorateDiskFillingWithoutUploads
        expr: |
          min by (cluster, instance) (
            round(quorate_disk_free_bytes / (-deriv(quorate_disk_free_bytes[10m]) > 0), 60)
          ) < 24 * 3600
          and on (cluster, instance) quorate_replicas > 0
          and on (cluster) quorate_tiered_failing > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: 'Uploads fail, and the disk of {{ $labels.instance }} is full in {{ $value | humanizeDuration }}.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/object-store-unavailable.md'

      - alert: QuorateRemoteReadsFailing
        expr: increase(quorate_object_store_errors_total{operation="read"}[2m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot read from the object store.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/object-store-unavailable.md'

      - alert: QuorateObjectDamaged
        expr: >-
          increase(quorate_object_store_damaged_total[1h]) > 0
          or max without (topic, partition) (quorate_tiered_damaged) > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} has found a missing or corrupt object.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/object-damaged.md'

  # A process cannot restart with broken files, and cannot connect with an expired certificate.
  # A short-lived certificate alerts only near the end of its validity, when its renewal is overdue.
  - name: quorate-certificates
    rules:
      - alert: QuorateCertificateExpiring
        expr: >-
          quorate_tls_certificate_expiry_days < 30
          unless quorate_tls_certificate_expiry_days > quorate_tls_certificate_validity_days / 5
        labels:
          severity: warning
        annotations:
          summary: 'The certificate of {{ $labels.instance }} expires in {{ $value | humanize }} days.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/certificates.md'

      - alert: QuorateCaExpiring
        expr: >-
          min by (cluster) (quorate_tls_ca_expiry_days < 30
          unless quorate_tls_ca_expiry_days > quorate_tls_ca_validity_days / 5)
        labels:
          severity: warning
        annotations:
          summary: 'The CA expires in {{ $value | humanize }} days.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/certificates.md'

      - alert: QuorateCertificateAboutToExpire
        expr: >-
          (quorate_tls_certificate_expiry_days < 3
          unless quorate_tls_certificate_expiry_days > quorate_tls_certificate_validity_days / 10)
          or (quorate_tls_ca_expiry_days < 3
          unless quorate_tls_ca_expiry_days > quorate_tls_ca_validity_days / 10)
        labels:
          severity: critical
        annotations:
          summary: 'The certificate or the CA of {{ $labels.instance }} expires within 3 days.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/certificates.md'

      - alert: QuorateCertificateReloadFailed
        expr: quorate_tls_reload_failed > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The TLS files of {{ $labels.instance }} are invalid; do not restart it.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/certificates.md'

  # Consumer groups and Kafka clients. Adapt these thresholds to your applications.
  - name: quorate-applications
    rules:
      - alert: QuorateGroupLagging
        expr: max by (cluster, group) (quorate_group_lag_seconds) > 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The group {{ $labels.group }} is {{ $value | humanizeDuration }} behind.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/group-lagging.md'

      - alert: QuorateGroupRecordsDeletedUnread
        expr: |
          sum by (cluster, group) (quorate_group_deleted_unread_records) > 0
          or sum by (cluster) (increase(quorate_group_deleted_unread_skipped_total[1h])) > 0
        labels:
          severity: critical
        annotations:
          summary: 'Retention has deleted records that {{ or $labels.group "a group" }} had not acknowledged.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/group-lagging.md'

      - alert: QuorateGroupMembersTimingOut
        expr: |
          sum by (cluster) (increase(quorate_group_removals_total{cause="session_timeout"}[15m]))
          > 5
        labels:
          severity: warning
        annotations:
          summary: 'Members of consumer groups keep losing their sessions.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/runbooks/group-lagging.md'

      - alert: QuorateKafkaProduceErrors
        expr: sum by (cluster, error) (rate(quorate_kafka_produce_errors_total[2m])) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Kafka producers keep getting {{ $labels.error }}.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/operations/kafka.md#producers-get-errors'

      - alert: QuorateKafkaConnectionsClosed
        expr: sum by (cluster, reason) (rate(quorate_kafka_connections_closed_total[2m])) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Nodes keep closing Kafka connections as {{ $labels.reason }}.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/operations/kafka.md#connections-are-closed'

      - alert: QuorateKafkaGroupsRebalancing
        expr: |
          sum by (cluster) (rate(quorate_kafka_rebalances_total[5m])) * 60
          > clamp_min(sum by (cluster) (quorate_kafka_groups), 1)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Kafka groups keep rebalancing.'
          runbook_url: '{{ or $externalLabels.quorate_docs "docs" }}/operations/kafka.md#groups-keep-rebalancing'
