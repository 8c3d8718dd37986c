"""kcat, kafka-python, aiokafka and kafkajs pass the same tests.

Each library is driven by a program in `drivers/`. Its last arguments are a command and a JSON object with `bootstrap`,
`topic`, an optional `login` (`ca`, `mechanism`, `user`, `password`) and the command's options.

| command | options | effect |
|---|---|---|
| `produce` | `codec` | sends the records on its input with an idempotent producer; fails unless all are acknowledged |
| `consume` | `group`, `count` | prints that many records as a member of the group, and commits them |
| `create` | | creates the topic with 3 partitions and `retention.ms=600000` |
| `inspect` | `group` | sets `retention.ms=700000`, and prints what the admin APIs report |
| `delete` | `group` | deletes the group if the library can, and the topic |

A record is a line of JSON with `key`, `value` and `headers`, which is a list of pairs.
"""

import concurrent.futures
import fcntl
import functools
import json
import os
import pathlib
import shutil
import subprocess
import threading
import time

import pytest

from run import HERE, environment
from support import (
    BOOTSTRAP,
    KEY_HEADER,
    LIMIT,
    committed,
    create_topic,
    leader_of,
    producer,
    quorate,
    quorate_json,
    read_all,
    send,
    unique,
    until,
)
from test_faults import healthy_cluster, kill  # noqa: F401 (pytest uses the fixture)

TOOLS = pathlib.Path(os.environ["KAFKA_TOOLS"])
KAFKAJS_VERSION = "2.2.4"
REQUIREMENTS = """
aiokafka==0.15.0
cramjam==2.15.1
kafka-python==3.0.13
lz4==4.4.5
python-snappy==0.7.3
zstandard==0.26.0
"""
LIBRARIES = ["kafka-python", "aiokafka", "kafkajs"]
CLIENTS = ["kcat", *LIBRARIES]


def record(value, key="k", headers=()):
    return {"key": key, "value": value, "headers": [list(header) for header in headers]}


def run(command, lines=(), env=None):
    """Writes the lines to a process as they are generated, and returns its output."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=env) as process:
        try:
            for line in lines:
                print(line, file=process.stdin, flush=True)
            output, _ = process.communicate(timeout=LIMIT)
        finally:
            process.kill()
    assert process.returncode == 0, command
    return output


class Library:
    def __init__(self, *driver, env=None):
        self.driver, self.env = driver, env

    def call(self, command, topic, records=(), **options):
        options = json.dumps({"bootstrap": BOOTSTRAP, "topic": topic, **options})
        output = run([*self.driver, command, options], map(json.dumps, records), self.env)
        return [json.loads(line) for line in output.splitlines()]

    def produce(self, topic, records, **options):
        self.call("produce", topic, records, **options)

    def consume(self, topic, group, count, **options):
        return self.call("consume", topic, group=group, count=count, **options)


class Kcat:
    def call(self, *args, lines=(), login=None):
        settings = ["enable.idempotence=true" if "-P" in args else "auto.offset.reset=earliest"]
        if login:
            settings += ["security.protocol=SASL_SSL", f"ssl.ca.location={login['ca']}"]
            settings += [f"sasl.mechanism={login['mechanism']}", f"sasl.username={login['user']}"]
            settings += [f"sasl.password={login['password']}"]
        return run(["kcat", "-b", BOOTSTRAP, *(f"-X{setting}" for setting in settings), *args], lines)

    def produce(self, topic, records, codec=None, login=None, headers=()):
        """All records get the same headers. An empty key or value is sent as null."""
        flags = [f"-H{name}" if value is None else f"-H{name}={value}" for name, value in headers]
        lines = (f"{record['key'] or ''}:{record['value'] or ''}" for record in records)
        self.call(
            "-P", "-t", topic, "-K:", "-Z", f"-Xcompression.codec={codec or 'none'}", *flags, lines=lines, login=login
        )

    def consume(self, topic, group, count, login=None):
        found = map(json.loads, self.call("-J", "-c", str(count), "-G", group, topic, login=login).splitlines())
        pairs = lambda flat: zip(flat[::2], flat[1::2])
        return [record(one["payload"], one["key"], pairs(one.get("headers", []))) for one in found]


def install_kafkajs():
    folder = TOOLS / f"kafkajs-{KAFKAJS_VERSION}"
    with open(TOOLS / "kafkajs.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / ".ready").exists():
            options = ["--prefix", folder, "--no-audit", "--no-fund", "--ignore-scripts", "--silent"]
            subprocess.run(["npm", "install", *options, f"kafkajs@{KAFKAJS_VERSION}"], check=True)
            (folder / ".ready").touch()
    return folder / "node_modules"


@functools.cache
def client(name):
    """Installs a client, or skips the test."""
    for program in {"kcat": ["kcat"], "kafkajs": ["node", "npm"]}.get(name, []):
        if not shutil.which(program):
            pytest.skip(f"{program} is not installed")
    try:
        if name == "kcat":
            return Kcat()
        if name == "kafkajs":
            variables = {**os.environ, "NODE_PATH": str(install_kafkajs())}
            return Library("node", HERE / "drivers" / "kafkajs_client.js", env=variables)
        (TOOLS / "others.txt").write_text(REQUIREMENTS)
        return Library(
            environment(TOOLS / "others", TOOLS / "others.txt"), HERE / "drivers" / "python_clients.py", name
        )
    except subprocess.CalledProcessError:
        pytest.skip(f"{name} cannot be installed")


def stored(topic):
    """The records of partition 0, according to confluent-kafka."""
    text = lambda data: None if data is None else data.decode()
    headers = lambda found: [(name, text(value)) for name, value in found.headers() or []]
    return [record(text(found.value()), text(found.key()), headers(found)) for found in read_all(topic)]


@pytest.mark.parametrize("name", CLIENTS)
def test_every_codec_is_accepted(name):
    # kafkajs needs a plugin from a third party for each other codec.
    codecs = [None, "gzip"] if name == "kafkajs" else [None, "gzip", "snappy", "lz4", "zstd"]
    topic, expected = create_topic(), []
    for codec in codecs:
        records = [record(f"{codec} {n} " * 2_000) for n in range(5)]
        client(name).produce(topic, records, codec=codec)
        expected += records
    assert stored(topic) == expected


@pytest.mark.parametrize("name", CLIENTS)
def test_nulls_and_repeated_headers_are_written_and_read(name):
    topic, headers = create_topic(), [("h", "1"), ("h", None), ("h", ""), ("naïve", "2")]
    # kafka-python and kafkajs cannot send a header without a value.
    allowed = [header for header in headers if name in ["kcat", "aiokafka"] or header[1] is not None]
    records = [record(None, "k", allowed), record("v", None, allowed)]
    if name == "kcat":
        client(name).produce(topic, records, headers=allowed)
    else:
        records.append(record("", ""))
        client(name).produce(topic, records)
    assert send(producer(), topic, [{"key": "", "value": "", "headers": headers}]) == [(None, len(records))]
    records.append(record("", "", headers))
    assert stored(topic) == records
    assert client(name).consume(topic, unique("group"), len(records)) == records


@pytest.mark.parametrize("name", CLIENTS)
def test_a_group_resumes_at_its_committed_offsets(name):
    group, topic = unique("group"), create_topic(3)
    for first in [0, 30]:
        records = [record(str(n), f"key-{n}") for n in range(first, first + 30)]
        client(name).produce(topic, records)
        assert sorted(client(name).consume(topic, group, 30), key=lambda found: int(found["value"])) == records
        assert sum(committed(group, topic)) == first + 30


@pytest.mark.parametrize("name", LIBRARIES)
def test_the_default_partitioner_agrees_with_the_topic(name):
    # Only the partition that its key maps to accepts a record with an idempotency key.
    client(name).produce(create_topic(7), [record("v", f"key-{n}", [(KEY_HEADER, f"id-{n}")]) for n in range(30)])


@pytest.mark.parametrize("name", LIBRARIES)
def test_topics_settings_and_groups_are_administered(name):
    group, topic, library = unique("group"), unique("topic"), client(name)
    library.call("create", topic)
    described = quorate_json("topic", "describe", topic)[0]
    assert (described["partitioner"], described["retention_age_ms"]) == ("murmur2", 600_000)
    library.produce(topic, [record("v")] * 5)
    library.consume(topic, group, 5)
    (report,) = library.call("inspect", topic, group=group)
    assert topic in report.pop("topics") and group in report.pop("groups")
    assert report == {"brokers": 3, "retention": "700000", "state": "Empty", "committed": 5}
    library.call("delete", topic, group=group)
    assert quorate("topic", "describe", topic, check=False).returncode != 0
    assert name == "aiokafka" or group not in quorate("group", "list").stdout


def test_kcat_lists_metadata_and_finds_offsets():
    kcat, topic = client("kcat"), create_topic()
    send(producer(), topic, [{"value": "v", "timestamp": timestamp} for timestamp in [1_000, 2_000]])
    metadata = json.loads(kcat.call("-L", "-J", "-t", topic))
    assert sorted(broker["name"] for broker in metadata["brokers"]) == BOOTSTRAP.split(",")
    assert len(metadata["topics"][0]["partitions"][0]["replicas"]) == 3
    assert kcat.call("-Q", "-t", f"{topic}:0:1500").split()[-1] == "1"


@pytest.mark.parametrize("name", CLIENTS)
def test_killing_the_leader_loses_and_repeats_nothing(name):
    topic, driver, sent, stopping = create_topic(), client(name), [], threading.Event()

    def records():
        while not stopping.is_set():
            # kcat reads its input in blocks of 1 KiB.
            sent.append(record(f"{len(sent):0100}"))
            yield sent[-1]
            time.sleep(0.002)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        producing = pool.submit(driver.produce, topic, records())
        try:
            for is_last in [False, False, True]:
                target = len(sent) + 100
                until("new records in the log", lambda: producing.done() or len(read_all(topic)) > target)
                if not is_last:
                    kill(leader_of(topic)[0])
        finally:
            stopping.set()
        producing.result()
    assert stored(topic) == sent
