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
