"""The Kafka part of a test in cli/tests/cluster/tiering/history.rs. Most records of its topic are in the bucket."""

from support import quorate, read_all


def test_records_in_the_object_store_are_fetched_like_any_others():
    values = quorate("consume", "ledger", "--until", "end").stdout.splitlines()
    assert len(values) == 300
    assert [(record.offset(), record.value().decode()) for record in read_all("ledger")] == list(enumerate(values))
