#!/usr/bin/env python3
"""Runs tests of real Kafka clients against a `quorate dev` cluster that is already running.

usage: run.py --tools DIR [PYTEST ARGUMENTS...]

The clients are installed into DIR at the first run. These environment variables describe the cluster:
QUORATE (the binary), QUORATE_DATA (its --data), QUORATE_OBSERVERS and KAFKA_BOOTSTRAP.
"""

import argparse
import fcntl
import os
import pathlib
import subprocess
import sys
import venv

HERE = pathlib.Path(__file__).resolve().parent


def environment(folder: pathlib.Path, requirements: pathlib.Path) -> pathlib.Path:
    """Creates a virtual environment if it is missing or outdated, and returns its interpreter."""
    python, ready = folder / "bin" / "python", folder / ".ready"
    folder.parent.mkdir(parents=True, exist_ok=True)
    # Several tests may start at the same time.
    with open(folder.with_suffix(".lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not ready.exists() or ready.read_text() != requirements.read_text():
            venv.create(folder, with_pip=True, clear=True)
            install = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]
            subprocess.run([*install, "--only-binary", ":all:", "-r", requirements], check=True)
            ready.write_text(requirements.read_text())
    return python


def run_tests(folder: pathlib.Path, usage: str, tools_variable: str) -> int:
    """Runs pytest in a folder that has a requirements.txt. The tests find DIR in the named environment variable."""
    parser = argparse.ArgumentParser(description=usage.splitlines()[0])
    parser.add_argument("--tools", type=pathlib.Path, required=True)
    args, rest = parser.parse_known_args()
    tools = args.tools.resolve()
    python = environment(tools / "venv", folder / "requirements.txt")
    pytest = [python, "-m", "pytest", "-q", "-rfEs", "--tb=short", "-p", "no:cacheprovider", *rest]
    return subprocess.run(pytest, cwd=folder, env={**os.environ, tools_variable: str(tools)}).returncode


if __name__ == "__main__":
    sys.exit(run_tests(HERE, __doc__, "KAFKA_TOOLS"))
