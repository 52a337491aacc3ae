"""The README's table of tested versions agrees with the pins that the tests run on."""

import json
import re

from tests.sdk.catalogue import oldest
from tests.support import java
from tests.support.newest import PINS
from tests.support.paths import ROOT

DEBIAN_12 = {"PostgreSQL": "15", "MariaDB": "10.11", "SQLite": "3.40"}
"""What .ci/provision finds or installs there."""
NAMED_BY_MAJOR = {"Java", "NestJS", "Node.js", "PostgreSQL"}
GO_MODULES = {"GORM": "gorm.io/gorm", "bun": "github.com/uptrace/bun", "sqlx": "github.com/jmoiron/sqlx"}
NPM_PACKAGES = {"Drizzle": "drizzle-orm", "Knex": "knex", "Sequelize": "sequelize", "TypeORM": "typeorm"}
PYPI_PACKAGES = {"Celery": "celery", "FastAPI": "fastapi", "Flask": "Flask"}


def read(name):
    return (ROOT / name).read_text("utf-8")


def find(name, pattern):
    """Return the version that follows the pattern in a file."""
    return re.search(rf"{pattern}(\d[\d.]*)", read(name), re.MULTILINE)[1]


def python_pins():
    pins = {"Python": (find("pyproject.toml", 'requires-python = ">='), PINS["python"])}
    for name in ("Django", "SQLAlchemy"):
        pins[name] = (oldest.versions()[name], find("constraints.txt", f"^{name}=="))
    for name, package in PYPI_PACKAGES.items():
        pins[name] = (find("constraints.txt", f"^{package}=="),)
    return pins


def go_pins():
    modules = {name: (find("clients/go/integration/go.mod", f"{module} v"),) for name, module in GO_MODULES.items()}
    return {"Go": (find("clients/go/go.mod", "^go "),), **modules}


def java_pins():
    mybatis = find("tests/clients/java/programs/pom.xml", "<mybatis.version>")
    return {
        "Java": (find("clients/java/pom.xml", "<maven.compiler.release>"),),
        "Spring Boot": (java.BOOT_3, java.BOOT_4),
        "MyBatis": (java.BOOT_3_LIBRARIES["mybatis"], mybatis),
    }


def nodejs_pins():
    usual = json.loads(read("clients/node/package.json"))["devDependencies"]
    return {
        "Node.js": (find("clients/node/package.json", '"node": ">='),),
        "NestJS": (find("tests/clients/node/test_package.py", r'"release", \["'), usual["@nestjs/core"]),
        "Kysely": (find("clients/node/package.json", "npm:kysely@"), usual["kysely"]),
        "Prisma": (usual["prisma"], find("tests/clients/node/prisma8/package.json", 'orm-postgres": "')),
        **{name: (usual[package],) for name, package in NPM_PACKAGES.items()},
    }


def database_pins():
    return {
        "PostgreSQL": (DEBIAN_12["PostgreSQL"], PINS["postgresql"]),
        "MySQL": (find("Makefile", "mysql-server="), PINS["mysql-server"]),
        "MariaDB": (DEBIAN_12["MariaDB"],),
        "SQLite": (DEBIAN_12["SQLite"], PINS["libsqlite"]),
    }


def pins_by_row():
    """Return the oldest and the newest pin of everything that a row of the table names."""
    return {
        "a node": {"Python": (find("Makefile", "^PYTHON_VERSION := "),)},
        "the Python client": python_pins(),
        "the Go library": go_pins(),
        "the Java library": java_pins(),
        "the Node.js package": nodejs_pins(),
        "your database": database_pins(),
    }


def entry(name, versions):
    """Return a text such as "Django 5.2 to 6.1", or "bun 1.3" if both ends are alike."""
    parts = 1 if name in NAMED_BY_MAJOR else 2
    first, last = (".".join(version.split(".")[:parts]) for version in (versions[0], versions[-1]))
    return f"{name} {first}" if first == last else f"{name} {first} to {last}"


def test_the_table_lists_exactly_the_pinned_versions():
    table = read("README.md").partition("| for | tested versions")[2].partition("\n\n")[0]
    rows = re.findall(r"^\| (\w.*) \| (.+) \|$", table, re.MULTILINE)
    listed = {row: set(cell.split(", ")) for row, cell in rows}
    assert listed == {row: {entry(*each) for each in pins.items()} for row, pins in pins_by_row().items()}


def test_make_and_version_managers_choose_the_same_python():
    assert read(".python-version").strip() == find("Makefile", "^PYTHON_VERSION := ")


def test_ci_runs_on_the_debian_whose_packages_the_table_lists():
    assert find(".github/workflows/ci.yml", "image: debian:") == "12"
