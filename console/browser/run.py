#!/usr/bin/env python3
"""Tests the console of a running `quorate dev` cluster in the system's Chromium.

usage: run.py --tools DIR [PYTEST ARGUMENTS...]

Playwright is installed into DIR at the first run, and screenshots are written to DIR/screenshots. These environment
variables describe the cluster: QUORATE (the binary), QUORATE_OBSERVERS, QUORATE_PROFILE and CONSOLE (the address).
"""

import pathlib
import runpy
import sys

HERE = pathlib.Path(__file__).resolve().parent

if __name__ == "__main__":
    run_tests = runpy.run_path(str(HERE.parents[1] / "kafka" / "clients" / "run.py"))["run_tests"]
    sys.exit(run_tests(HERE, __doc__, "CONSOLE_TOOLS"))
