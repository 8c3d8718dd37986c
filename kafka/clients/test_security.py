"""TLS, SASL, ACLs and the audit log, against `quorate dev --secure`."""

import os
import pathlib
import ssl
import struct

import pytest
from confluent_kafka import KafkaError
from confluent_kafka.admin import NewTopic

from support import (
    LIMIT,
    Connection,
    admin,
    batch,
    consumer,
    create_topic,
    error_code,
    message_class,
    producer,
    quorate,
    quorate_json,
    send,
    take,
    unique,
    until,
)

ADMIN = pathlib.Path(os.environ["QUORATE_DATA"]) / "tls" / "admin"
PASSWORD = "correct horse"
os.environ["QUORATE_PROFILE"] = str(ADMIN / "profile.toml")


def by_certificate(folder=ADMIN):
    files = {"ca": "ca.pem", "certificate": "cert.pem", "key": "key.pem"}
    return {"security.protocol": "SSL", **{f"ssl.{kind}.location": str(folder / name) for kind, name in files.items()}}


def by_password(user, mechanism="SCRAM-SHA-256", password=PASSWORD):
    login = {"sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": password}
    return {"security.protocol": "SASL_SSL", "ssl.ca.location": str(ADMIN / "ca.pem"), **login}


def connection(address=None):
    tls = ssl.create_default_context(cafile=ADMIN / "ca.pem")
    return Connection(address, tls) if address else Connection(tls=tls)


def log_in(node, user, password=PASSWORD):
    node.call("SaslHandshake", 1, mechanism="PLAIN")
    return node.call("SaslAuthenticate", 1, auth_bytes=f"\0{user}\0{password}".encode()).error_code


def wait_for_policy(user):
    """Waits until every node accepts the user's password."""

    def holds(address):
        with connection(address) as node:
            return log_in(node, user) == 0

    for address in os.environ["KAFKA_BOOTSTRAP"].split(","):
        until("the policy", lambda: holds(address))


def new_user(*grants):
    """Creates a user. The password is set last, so a node that accepts it knows the grants too."""
    user = unique("user")
    for rights, kind, name in grants:
        quorate("acl", "grant", user, rights, kind, name)
    quorate("user", "create", user, "--password-stdin", stdin=PASSWORD)
    wait_for_policy(user)
    return user


def audited(*words):
    lines = lambda: (
        quorate("audit", "export").stdout.splitlines() + quorate("audit", "export", "--denials").stdout.splitlines()
    )
    until(f"an audit record with {words}", lambda: any(all(word in line for word in words) for line in lines()))


@pytest.fixture
def topic():
    return create_topic(**by_certificate())


def test_every_mechanism_identifies_the_same_user(topic, tmp_path):
    group = unique("group")
    user = new_user(("publish,consume", "--topic", topic), ("consume", "--group", group))
    quorate("cert", "issue", "--ca", ADMIN.parent.parent / "ca", "--user", user, "--out", tmp_path / user)
    logins = [
        by_certificate(tmp_path / user),
        *(by_password(user, name) for name in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]),
    ]
    for offset, login in enumerate(logins):
        assert send(producer(**login, **{"enable.idempotence": True}), topic, [{"value": "v"}]) == [(None, offset)]
        assert user in quorate("trace", topic, "--offset", f"0:{offset}").stdout
    client = consumer(group, **logins[-1])
    client.subscribe([topic])
    client.commit(take(client, len(logins))[-1], asynchronous=False)
    until("the principal", lambda: quorate_json("group", "describe", group)[0]["members"][0]["principal"] == user)
    client.close()


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-512"])
def test_a_wrong_password_is_refused_and_audited(mechanism):
    user, errors = new_user(), []
    client = producer(**by_password(user, mechanism, "wrong"), error_cb=errors.append)
    until("the refusal", lambda: client.poll(0.05) >= 0 and KafkaError._AUTHENTICATION in [e.code() for e in errors])
    audited(user, "kafka.SaslAuthenticate", "UNAUTHENTICATED")


def test_scram_does_not_reveal_whether_a_user_exists():
    def salts(user):
        for address in os.environ["KAFKA_BOOTSTRAP"].split(","):
            with connection(address) as node:
                node.call("SaslHandshake", 1, mechanism="SCRAM-SHA-256")
                yield bytes(node.call("SaslAuthenticate", 1, auth_bytes=f"n,,n={user},r=x".encode()).auth_bytes).split(
                    b",", 1
                )[1]

    (known,), (unknown,) = set(salts(new_user())), set(salts("nobody"))
    assert len(known) == len(unknown)


def test_nothing_but_the_login_is_answered_without_credentials():
    metadata = message_class("MetadataRequest")(topics=None)
    with Connection() as plaintext:
        plaintext.write(message_class("ApiVersionsRequest")(), 0)
        # A TLS alert is not a response.
        assert plaintext.socket.recv(100)[:1] in [b"", b"\x15"]
    with connection() as node:
        assert node.call("ApiVersions", 0).error_code == 0
        node.write(metadata, 1)
        assert node.read_frame() is None
    with connection() as node:
        assert log_in(node, "admin", "guess") == KafkaError.SASL_AUTHENTICATION_FAILED
        node.write(metadata, 1)
        assert node.read_frame() is None
    with connection() as node:
        node.socket.sendall(struct.pack(">ih", 8 << 20, 0))
        assert node.read_frame() is None


def test_a_user_without_rights_sees_and_changes_nothing(topic):
    user, group = new_user(), unique("group")
    with connection() as node:
        log_in(node, user)
        assert node.call("Metadata", 1, topics=None).topics == []
        for name in [topic, "missing"]:
            assert node.produce(name, batch([b"v"]))[0] == KafkaError.TOPIC_AUTHORIZATION_FAILED
        assert node.commit(group, -1, "", topic, 0) == KafkaError.GROUP_AUTHORIZATION_FAILED
        assert node.join_alone(group, topic) is None
        assert (
            node.call("OffsetFetch", 3, group_id=group, topics=None).error_code == KafkaError.GROUP_AUTHORIZATION_FAILED
        )
        assert node.call("ListGroups", 0).groups == []
    tool = admin(**by_password(user))
    for futures in [tool.create_topics([NewTopic("mine", 1)]), tool.delete_topics([topic])]:
        assert error_code(next(iter(futures.values())).result) == KafkaError.TOPIC_AUTHORIZATION_FAILED
    audited(user, "kafka.Produce", "FORBIDDEN")


def test_admin_requests_are_audited_under_the_name_of_the_client():
    name = unique("topic")
    user = new_user(("manage", "--topic", name))
    create_topic(name=name, **by_password(user))
    audited(user, name, "create", "via node")


def test_a_revocation_stops_a_connected_client(topic):
    group = unique("group")
    user = new_user(("consume", "--topic", topic), ("consume", "--group", group))
    send(producer(**by_certificate()), topic, [{"value": "before"}])
    client = consumer(group, **by_password(user))
    client.subscribe([topic])
    take(client, 1)
    quorate("acl", "revoke", user, "consume", "--topic", topic)
    assert client.poll(LIMIT).error().code() == KafkaError.TOPIC_AUTHORIZATION_FAILED
    with connection() as idle:
        assert log_in(idle, user) == 0
        quorate("user", "delete", user)
        assert idle.read_frame() is None
