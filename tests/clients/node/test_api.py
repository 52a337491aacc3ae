"""TypeScript's compiler confirms that the package's types accept what those of the last release accepted."""

import json
import lzma
import re

import pytest

from tests.compatibility.breaks import NODE_OPTIONS
from tests.compatibility.node_api import declarations
from tests.compatibility.releases import RECORDINGS
from tests.support import nodejs, toolchains
from tests.support.releases import LATEST_RELEASE

pytestmark = pytest.mark.needs_npm

RESULTS = {"Health", "HealthReport", "PublishedMessage", "RunningHandler", "Testing"}
"""Only the package makes these, so they may gain members."""
SETTINGS = {"TallyOptions", "HandleOptions", "PublishOptions", "DeliverOptions", "Topic"}
"""Only a program makes these, so their members may accept more. All other types go both ways."""
COMPILER = {"strict": True, "noEmit": True, "skipDefaultLibCheck": True, "module": "nodenext", "types": ["node"]}
"""With `skipLibCheck`, a type from a missing file would be `any`, and fit everything."""
RELEASED_TYPES = RECORDINGS / LATEST_RELEASE / "node-api.json.xz"
HEADER = """
import * as old from "./old/index.js";
import * as now from "./now/index.js";
declare function some<T>(): T;
// TypeScript lets a method accept less than the one that it replaces, so the arguments are compared too.
type OldMethods = old.Tally<Date> & old.Testing;
type Methods = now.Tally<Date> & now.Testing;
declare const given: { [Name in keyof OldMethods]: Parameters<OldMethods[Name]> };
given satisfies { [Name in keyof OldMethods]: Parameters<Methods[Name]> };
"""


def load(recording):
    return json.loads(lzma.decompress(recording.read_bytes()))


def assignments(released):
    """Yield lines that compile only if `now` can stand for `old`."""
    for is_type, names in re.findall(r"export (type )?\{(.*?)\}", released["index.d.ts"]):
        for name in re.findall(r"\w+", names):
            if not is_type:
                yield f"now.{name} satisfies typeof old.{name};"
                continue
            is_generic = any(re.search(rf"export \w+ {name}<", text) for text in released.values())
            kind = f"{name}<Date>" if is_generic else name
            yield f"some<keyof old.{kind}>() satisfies keyof now.{kind};"
            if name not in SETTINGS:
                yield f"some<now.{kind}>() satisfies old.{kind};"
            if name not in RESULTS:
                yield f"some<old.{kind}>() satisfies now.{kind};"


def assert_compatible(released, current, folder):
    files = {
        "check.ts": "\n".join([HEADER, *assignments(released)]),
        "tsconfig.json": json.dumps({"compilerOptions": COMPILER, "files": ["check.ts"]}),
        **{f"old/{name}": text for name, text in released.items()},
        **{f"now/{name}": text for name, text in current.items()},
    }
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text, "utf-8")
    toolchains.install_npm(nodejs.PACKAGE)
    (folder / "node_modules").symlink_to(nodejs.PACKAGE / "node_modules")
    assert not toolchains.run(folder, "node", "node_modules/.bin/tsc")


def test_the_types_of_the_last_release_are_still_there(tmp_path):
    nodejs.build()
    released = load(RELEASED_TYPES)
    for name in NODE_OPTIONS:
        released["types.d.ts"] = re.sub(rf"^ +{name}\?: .*\n", "", released["types.d.ts"], flags=re.MULTILINE)
    assert_compatible(released, declarations(nodejs.PACKAGE), tmp_path)


def test_an_adapter_shows_no_internal_field():
    nodejs.build()
    assert "mayJoinStatements" not in declarations(nodejs.PACKAGE)["adapters/adapter.d.ts"]


@pytest.mark.soak
@pytest.mark.parametrize(
    ("before", "after", "named"),
    [
        ("export { pgAdapter }", "export { pgAdapter as postgres }", "pgAdapter"),
        ("leaseMs?: number;", "", "leaseMs"),
        ("poolSize?: number;", "poolSize: number;", "poolSize"),
        ("migrate(): Promise<void>;", "", "migrate"),
        ("send<Payload>(topic: string | ", "send<Payload>(topic: ", "property 'send'"),
        ('"./adapters/pg.js"', '"./adapters/unrecorded.js"', "unrecorded"),
    ],
)
def test_a_break_is_reported(before, after, named, tmp_path):
    released = load(RELEASED_TYPES)
    changed = {name: text.replace(before, after) for name, text in released.items()}
    with pytest.raises(RuntimeError, match=named):
        assert_compatible(released, changed, tmp_path)
