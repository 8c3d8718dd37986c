#!/usr/bin/env python3
"""Publishes, fetches and consumes in a group with only the .proto files and grpcio, and checks the gRPC services.

usage: run.py [--venv DIR] [--topic TOPIC] [--drain] [--ca FILE (--cert FILE --key FILE | --user NAME)] OBSERVER...

Creates a virtual environment (in DIR if given, else temporary), installs grpcio, its tools, its reflection and
health clients and protobuf from PyPI, generates the stubs from ../../proto/proto, and runs roundtrip.py,
services.py and group_check.py against a cluster that is already running. With --ca it runs only roundtrip.py, over
TLS. The password of --user is in QUORATE_PASSWORD. With --drain it runs only group_drain.py.
Exit status: 0 all checks passed, 1 a check failed, 2 usage, 3 the environment could not be created.
"""
import argparse
import pathlib
import subprocess
import sys
import tempfile
import venv

HERE = pathlib.Path(__file__).resolve().parent
PROTOS = HERE.parent.parent / "proto" / "proto"
SECURITY_OPTIONS = ["ca", "cert", "key", "user"]
PACKAGES = [
    "grpcio>=1.62,<2",
    "grpcio-tools>=1.62,<2",
    "grpcio-reflection>=1.62,<2",
    "grpcio-health-checking>=1.62,<2",
    "protobuf>=4.25,<8",
]


def environment(folder: pathlib.Path) -> pathlib.Path:
    """Creates the virtual environment if necessary and returns its interpreter."""
    python = folder / "bin" / "python"
    ready = folder / ".ready"
    wanted = "\n".join(PACKAGES)
    # Recreate the environment if the list of packages has changed.
    if not ready.exists() or ready.read_text() != wanted:
        venv.create(folder, with_pip=True, clear=True)
        install = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--only-binary", ":all:"]
        subprocess.run([*install, "--no-compile", *PACKAGES], check=True)
        ready.write_text(wanted)
    return python


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--venv", type=pathlib.Path, help="keep the virtual environment here")
    parser.add_argument("--topic", default="orders")
    parser.add_argument("--drain", action="store_true")
    for option in SECURITY_OPTIONS:
        parser.add_argument(f"--{option}")
    parser.add_argument("observers", nargs="+", metavar="OBSERVER", help="host:port")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="quorate-python-") as scratch:
        stubs = pathlib.Path(scratch) / "stubs"
        stubs.mkdir()
        try:
            python = environment(args.venv.resolve() if args.venv else pathlib.Path(scratch) / "venv")
            files = sorted(str(path) for path in (PROTOS / "quorate" / "v1").glob("*.proto"))
            files.append(str(PROTOS / "google" / "rpc" / "status.proto"))
            generate = [python, "-m", "grpc_tools.protoc", f"-I{PROTOS}", f"--python_out={stubs}"]
            subprocess.run([*generate, f"--grpc_python_out={stubs}", *files], check=True)
        except (OSError, subprocess.CalledProcessError) as error:
            print(f"run.py: the environment could not be created: {error}", file=sys.stderr)
            return 3
        security = [f"--{option}={value}" for option in SECURITY_OPTIONS if (value := getattr(args, option))]
        scripts = [[HERE / "roundtrip.py", "--topic", args.topic, *security]]
        if args.drain:
            scripts = [[HERE / "group_drain.py", "--topic", args.topic]]
        elif not args.ca:
            scripts += [[HERE / "services.py"], [HERE / "group_check.py"]]
        for script, *options in scripts:
            run = [python, script, "--stubs", stubs, *options, *args.observers]
            status = subprocess.run(run).returncode
            if status != 0:
                return status
        return 0


if __name__ == "__main__":
    sys.exit(main())
