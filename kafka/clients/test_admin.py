"""Topics, settings and the cluster's description."""

from confluent_kafka import KafkaError
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

from support import BOOTSTRAP, LIMIT, admin, create_topic, error_code, fill, quorate, quorate_json, unique, until


def only(futures):
    return next(iter(futures.values())).result()


def test_a_topic_is_created_listed_and_deleted():
    client, name = admin(), unique("topic")
    only(client.create_topics([NewTopic(name, 4, 3, config={"retention.ms": "3600000", "cleanup.policy": "delete"})]))
    listed = until("the topic", lambda: client.list_topics(timeout=LIMIT).topics.get(name))
    assert [len(partition.replicas) for partition in listed.partitions.values()] == [3] * 4
    described = quorate_json("topic", "describe", name)[0]
    assert (described["partitioner"], described["retention_age_ms"]) == ("murmur2", 3_600_000)
    assert error_code(lambda: only(client.create_topics([NewTopic(name, 1)]))) == KafkaError.TOPIC_ALREADY_EXISTS
    only(client.delete_topics([name]))
    until("the topic to disappear", lambda: name not in client.list_topics(timeout=LIMIT).topics)
    assert error_code(lambda: only(client.delete_topics([name]))) == KafkaError.UNKNOWN_TOPIC_OR_PART


def test_what_cannot_be_honoured_is_refused_and_creates_nothing():
    client, name = admin(), unique("topic")
    for topic, expected in [
        (NewTopic(name, 1, config={"cleanup.policy": "compact"}), KafkaError.INVALID_CONFIG),
        (NewTopic(name, 1, config={"segment.ms": "1"}), KafkaError.INVALID_CONFIG),
        (NewTopic(name, 1, config={"retention.ms": "0"}), KafkaError.INVALID_CONFIG),
        (NewTopic(name, 1, config={"min.insync.replicas": "3"}), KafkaError.INVALID_CONFIG),
        (NewTopic(name, 1, 5), KafkaError.INVALID_REPLICATION_FACTOR),
        (NewTopic(name, 5000), KafkaError.INVALID_PARTITIONS),
        (NewTopic(name, 1, replica_assignment=[[1, 2, 3]]), KafkaError.INVALID_REPLICA_ASSIGNMENT),
        (NewTopic(f"other/{name}", 1), KafkaError.TOPIC_EXCEPTION),
    ]:
        assert error_code(lambda: only(client.create_topics([topic]))) == expected
    only(client.create_topics([NewTopic(name, 1)], validate_only=True))
    assert client.list_topics(name, LIMIT).topics[name].error.code() == KafkaError.UNKNOWN_TOPIC_OR_PART
    assert name not in quorate("topic", "list").stdout


def test_retention_is_described_and_altered():
    client, topic = admin(), create_topic()

    def retention():
        configs = only(client.describe_configs([ConfigResource("topic", topic)]))
        assert configs["cleanup.policy"].value == "delete"
        return configs["retention.ms"].value, configs["retention.bytes"].value

    def change(name, value, operation=AlterConfigOpType.SET):
        entry = ConfigEntry(name, value, incremental_operation=operation)
        only(client.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=[entry])]))

    assert retention() == ("-1", "-1")
    fill(topic, 1, 1)
    change("retention.ms", "600000")
    [pending] = quorate_json("topic", "describe", topic)
    assert (pending["retention_age_ms"], pending["enforced"]["retention_age_ms"]) == (600_000, None)
    change("retention.ms", "-1")
    assert "enforced" not in quorate_json("topic", "describe", topic)[0]
    change("retention.ms", "600000")
    change("retention.bytes", "5000000")
    assert retention() == ("600000", "5000000")
    change("retention.ms", None, AlterConfigOpType.DELETE)
    assert retention() == ("-1", "5000000")
    only(client.alter_configs([ConfigResource("topic", topic, set_config={"retention.ms": "700000"})]))
    assert retention() == ("700000", "-1")
    assert error_code(lambda: change("remote.storage.enable", "true")) == KafkaError.POLICY_VIOLATION
    assert error_code(lambda: change("cleanup.policy", "compact")) == KafkaError.INVALID_CONFIG


def test_the_cluster_is_described_and_other_namespaces_are_invisible():
    client, name = admin(), unique("topic")
    quorate("topic", "create", f"other/{name}")
    cluster = client.describe_cluster().result()
    assert sorted(f"{node.host}:{node.port}" for node in cluster.nodes) == BOOTSTRAP.split(",")
    assert only(client.describe_configs([ConfigResource("broker", "1")]))["auto.create.topics.enable"].value == "false"
    assert not any(name in topic for topic in client.list_topics(timeout=LIMIT).topics)
