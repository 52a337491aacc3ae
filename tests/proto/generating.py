"""Generates code from the proto folder as a user does: without editing a file or mapping a path."""

import shutil
from pathlib import Path

from tests.support.toolchains import ROOT, run

PROTO = ROOT / "proto"
FILES = sorted(path.name for path in PROTO.glob("*.proto"))


def go_module(folder: Path) -> Path:
    """Copy the module in tests/proto/go into `folder`, generate its packages, and return its path."""
    module = shutil.copytree(Path(__file__).parent / "go", folder / "go")
    options = []
    for name, path in go_plugins(module).items():
        options += [f"--plugin=protoc-gen-{name}={path}", f"--{name}_out=module=tallymq.example/tallymq:{module}"]
    run(PROTO, "protoc", *options, *FILES)
    return module


def go_plugins(module: Path) -> dict[str, str]:
    """Build the two plug-ins for Go, and return their paths by name."""
    return {name: run(module, "go", "tool", "-n", f"protoc-gen-{name}").strip() for name in ("go", "go-grpc")}
