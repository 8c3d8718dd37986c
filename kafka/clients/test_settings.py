"""A cluster with a quota of 100 000 bytes per second, whose nodes advertise kafka.example:19092."""

from confluent_kafka import KafkaError

from support import BOOTSTRAP, Connection, batch, leader_of, until


def test_clients_are_told_the_advertised_address():
    assert leader_of("orders")[1] == "kafka.example:19092"


def test_a_producer_over_its_quota_is_refused_for_a_while():
    with Connection(BOOTSTRAP.split(",")[leader_of("orders")[0] - 1]) as node:
        until("a first batch", lambda: node.produce("orders", batch([b"v"]))[0] == 0)
        large = batch([bytes(200_000)])
        assert any(node.produce("orders", large)[0] == KafkaError.NOT_ENOUGH_REPLICAS for _ in range(100))
        until("the quota to recover", lambda: node.produce("orders", batch([b"v"]))[0] == 0)
