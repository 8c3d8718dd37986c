"""kcat, kafka-python, aiokafka and kafkajs log in to `quorate dev --secure`."""

import pytest

from support import create_topic, unique
from test_other_clients import CLIENTS, client, record
from test_security import ADMIN, PASSWORD, by_certificate, new_user


@pytest.mark.parametrize("name", CLIENTS)
def test_every_sasl_mechanism_works_over_tls(name):
    group, topic = unique("group"), create_topic(**by_certificate())
    user = new_user(("publish,consume", "--topic", topic), ("consume", "--group", group))
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]:
        login = {"ca": str(ADMIN / "ca.pem"), "mechanism": mechanism, "user": user, "password": PASSWORD}
        client(name).produce(topic, [record(mechanism)], login=login)
        assert client(name).consume(topic, group, 1, login=login) == [record(mechanism)]
