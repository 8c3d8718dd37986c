"""kcat, kafka-python, aiokafka and kafkajs read the topic of `test_gaps.py`."""

import pytest

from support import unique
from test_other_clients import CLIENTS, client


@pytest.mark.parametrize("name", CLIENTS)
def test_the_records_after_a_gap_and_its_marker_are_read(name):
    assert [record["value"] for record in client(name).consume("ledger", unique("group"), 5)] == list("abcde")
