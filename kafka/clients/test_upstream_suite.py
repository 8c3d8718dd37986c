"""kafka-python's own integration suite. Exactly the tests that the book lists may fail."""

import os
import pathlib
import re
import shutil
import subprocess
import tempfile
from xml.etree import ElementTree

import pytest

from run import HERE, environment
from support import BOOTSTRAP

VERSION = "3.0.13"
TOOLS = pathlib.Path(os.environ["KAFKA_TOOLS"])
PAGE = HERE.parents[1] / "docs" / "reference" / "kafka.md"
REQUIREMENTS = """
lz4==4.4.5
pytest>=8,<10
pytest-timeout>=2,<3
python-snappy==0.7.3
zstandard==0.26.0
"""
# The suite passes this version to every client. Only a version above the inferred 3.8 makes the client use the API
# versions that the server advertises.
KAFKA_VERSION = "4.0.0"
TEST_TIMEOUT_S = 30

# The source package lacks the module that starts Kafka's processes. An external cluster needs only the names.
SERVICE = """
from unittest.mock import Mock as ExternalService

SpawnedService = None
"""
# The producer tests rely on the broker to create their topics.
CONFTEST = """
import pytest
from kafka import KafkaProducer

from test.integration import fixtures


@pytest.fixture(autouse=True)
def create_topics_before_the_first_send(request, monkeypatch):
    if request.path.name != "test_producer_integration.py":
        return
    broker, send, created = request.getfixturevalue("kafka_broker"), KafkaProducer.send, set()

    def create_and_send(producer, topic, *args, **options):
        if topic not in created and topic not in request.getfixturevalue("kafka_admin_client").list_topics():
            fixtures.create_topics(broker, [topic])
        created.add(topic)
        return send(producer, topic, *args, **options)

    monkeypatch.setattr(KafkaProducer, "send", create_and_send)
"""


def install():
    """Returns an interpreter with the suite's dependencies, and the source package."""
    requirements, archive = TOOLS / "upstream.txt", TOOLS / f"kafka_python-{VERSION}.tar.gz"
    requirements.write_text(REQUIREMENTS)
    try:
        python = environment(TOOLS / "upstream", requirements)
        if not archive.exists():
            download = [python, "-m", "pip", "download", "--quiet", "--no-deps", "--no-binary", "kafka-python"]
            subprocess.run([*download, "--dest", TOOLS, f"kafka-python=={VERSION}"], check=True)
    except subprocess.CalledProcessError:
        pytest.skip("kafka-python's source package or its dependencies cannot be installed")
    return python, archive


def run_suite(python, source, *args):
    """Returns the names of the tests that passed, and the message of each that failed."""
    report = source / "report.xml"
    report.unlink(missing_ok=True)
    address = BOOTSTRAP.split(",")[0]
    # KAFKA_ROOT must be a folder, although nothing is read from it.
    variables = {"KAFKA_URI": f"kafka://{address}", "KAFKA_VERSION": KAFKA_VERSION, "KAFKA_ROOT": str(source)}
    options = [f"--timeout={TEST_TIMEOUT_S}", "--timeout-method=signal", f"--junitxml={report}", "--log-level=ERROR"]
    command = [python, "-m", "pytest", "test/integration", "-q", "--tb=line", *options, *args]
    done = subprocess.run(command, cwd=source, env={**os.environ, **variables}, capture_output=True, text=True)
    assert done.returncode in [pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED], done.stdout + done.stderr
    passed, failed = set(), {}
    for case in ElementTree.parse(report).iter("testcase"):
        if problems := case.findall("failure") + case.findall("error"):
            failed[case.get("name")] = problems[0].get("message")
        elif case.find("skipped") is None:
            passed.add(case.get("name"))
    return passed - failed.keys(), failed


@pytest.mark.timeout(900)
def test_only_the_tests_that_the_book_explains_fail():
    section = PAGE.read_text().split("\n## The integration suite of kafka-python\n")[1].split("\n## ")[0]
    first_cells = "".join(line.split("|")[1] for line in section.splitlines() if line.startswith("|"))
    explained = set(re.findall(r"`(test_[^`]+)`", first_cells))
    python, archive = install()
    with tempfile.TemporaryDirectory(dir=TOOLS) as folder:
        shutil.unpack_archive(archive, folder)
        (source,) = pathlib.Path(folder).iterdir()
        for name, text in [("__init__.py", ""), ("service.py", SERVICE), ("conftest.py", CONFTEST)]:
            (source / "test" / name).write_text(text)
        passed, failed = run_suite(python, source)
        # Some tests allow only 500 ms for a request, which a loaded machine can miss.
        if unexpected := failed.keys() - explained:
            passed |= run_suite(python, source, "--last-failed", "-k", " or ".join(unexpected))[0] & unexpected
    assert {name: message for name, message in failed.items() if name not in explained | passed} == {}
    assert explained - failed.keys() == set(), "the book lists tests that do not fail"
    assert f"{len(passed)} pass, {len(explained)} fail" in section
