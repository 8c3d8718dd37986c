"""The Kafka half of a test in cli/tests/cluster/kafka.rs, which has published three records with the SDK."""

from support import producer, read_all, send


def test_records_from_the_sdk_arrive_unchanged_and_are_sent_back():
    expected = [(b"k", None, None), (b"", b"", None), (None, b"\xff\x00", [("h", b"1"), ("h", None), ("h", b"")])]
    stored = read_all("echo")
    assert [(record.key(), record.value(), record.headers()) for record in stored] == expected
    assert {record.timestamp()[1] for record in stored} == {1_234}
    copies = [
        {"key": key, "value": value, "headers": headers or [], "timestamp": 1_234} for key, value, headers in expected
    ]
    assert send(producer(), "echo", copies) == [(None, 3), (None, 4), (None, 5)]
