"""The .proto files compile as they stand, with protoc and buf, and break no client of the last release."""

import json
import shutil
from pathlib import Path

import pytest

from tests.compatibility.breaks import PROTOBUF
from tests.proto.generating import FILES, PROTO, go_module, go_plugins
from tests.support import toolchains
from tests.support.releases import LATEST_RELEASE
from tests.support.toolchains import ROOT, run

pytestmark = [pytest.mark.long, pytest.mark.needs_buf]
PUBLIC = ("admin.proto", "broker.proto", "messaging.proto")


def buf_generate(folder: Path, *plugins: dict[str, str]) -> None:
    template = {"version": "v2", "plugins": [plugin | {"out": "."} for plugin in plugins]}
    run(folder, "buf", "generate", str(PROTO), "--template", json.dumps(template))


def files_in(folder: Path) -> set[str]:
    return {str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file()}


def built_packages(module: Path) -> list[str]:
    run(module, "go", "build", "-buildvcs=false", "./...")
    return run(module, "go", "list", "-buildvcs=false", "./...").split()


def test_protoc_and_buf_generate_java_and_csharp(tmp_path_factory):
    by_protoc, by_buf = tmp_path_factory.mktemp("protoc"), tmp_path_factory.mktemp("buf")
    run(ROOT, "protoc", "-I", "proto", f"--java_out={by_protoc}", f"--csharp_out={by_protoc}", *FILES)
    buf_generate(by_buf, {"protoc_builtin": "java"}, {"protoc_builtin": "csharp"})
    assert files_in(by_protoc) == files_in(by_buf) >= {f"tallymq/v1/{name}.java" for name in ("Message", "Record")}
    for name in ("Admin", "Broker", "Messaging"):
        assert "namespace Tallymq.V1 " in (by_protoc / f"{name}.cs").read_text("utf-8")


@pytest.mark.soak
@pytest.mark.needs_go
def test_the_go_code_of_protoc_and_buf_compiles(tmp_path):
    module = go_module(tmp_path)
    assert "tallymq.example/tallymq/tallymqv1" in built_packages(module)
    for generated in ("tallymqv1", "internal"):
        shutil.rmtree(module / generated)
    buf_generate(
        module, *({"local": path, "opt": "module=tallymq.example/tallymq"} for path in go_plugins(module).values())
    )
    assert "tallymq.example/tallymq/tallymqv1" in built_packages(module)


@pytest.mark.soak
@pytest.mark.needs_java
def test_the_java_code_of_all_public_files_compiles(tmp_path):
    pom = (ROOT / "tests/proto/java/pom.xml").read_text("utf-8")
    pom = pom.replace("${project.basedir}/../../../proto", str(PROTO))
    pom = pom.replace("<include>broker.proto</include>", "".join(f"<include>{name}</include>" for name in PUBLIC))
    (tmp_path / "pom.xml").write_text(pom, "utf-8")
    toolchains.compile_maven(tmp_path)
    stubs = {f"tallymq/v1/{name}Grpc.class" for name in ("Admin", "Broker", "Messaging")}
    assert stubs <= files_in(tmp_path / "target" / "classes")


def check_against(release: str, current: Path, folder: Path) -> None:
    """Raise RuntimeError if the files in `current` break the public files of a release."""
    folder.mkdir()
    for name in set(PUBLIC) & set(run(ROOT, "git", "ls-tree", "--name-only", f"{release}:proto").split()):
        # Releases before 0.4.0 import their files under a virtual path.
        text = run(ROOT, "git", "show", f"{release}:proto/{name}").replace('import "tallymq/proto/', 'import "')
        (folder / name).write_text(text, "utf-8")
    run(current, "buf", "breaking", "--against", str(folder))


@pytest.mark.needs_release
def test_buf_finds_no_breaking_change_since_the_last_release_but_the_intended_ones(tmp_path):
    found = []
    try:
        check_against(LATEST_RELEASE, PROTO, tmp_path / "released")
    except RuntimeError as error:
        _command, *found = str(error).splitlines()
    assert [line.split(":", 3)[-1] for line in found] == list(PROTOBUF)


@pytest.mark.soak
@pytest.mark.needs_release
def test_buf_would_find_a_renamed_field(tmp_path):
    for name in (*PUBLIC, "buf.yaml"):
        (tmp_path / name).write_text((PROTO / name).read_text("utf-8").replace("wait_ms =", "wait ="), "utf-8")
    with pytest.raises(RuntimeError, match='changed name from "wait_ms"'):
        check_against(LATEST_RELEASE, tmp_path, tmp_path.with_name(f"{tmp_path.name}-released"))
