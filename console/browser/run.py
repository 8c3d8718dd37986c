#!/usr/bin/env python3
"""Tests the console of a running `quorate dev` cluster in the system's Chromium.

usage: run.py --tools DIR [PYTEST ARGUMENTS...]

Playwright is installed into DIR at the first run, and screenshots are written to DIR/screenshots. These environment
variables describe the cluster: QUORATE (the binary), QUORATE_OBSERVERS, QUORATE_PROFILE and CONSOLE (the address).
"""

import argparse
import os
import pathlib
import runpy
import subprocess
import sys

HERE = pathlib.Path(__file__).resolve().parent
environment = runpy.run_path(str(HERE.parents[1] / "kafka" / "clients" / "run.py"))["environment"]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--tools", type=pathlib.Path, required=True)
    args, rest = parser.parse_known_args()
    tools = args.tools.resolve()
    python = environment(tools / "venv", HERE / "requirements.txt")
    pytest = [python, "-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider", *rest]
    return subprocess.run(pytest, cwd=HERE, env={**os.environ, "SCREENSHOTS": str(tools / "screenshots")}).returncode


if __name__ == "__main__":
    sys.exit(main())
