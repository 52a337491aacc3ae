"""Prints the oldest drivers that the extras in pyproject.toml allow, for `make oldest-drivers`."""

import tomllib
from pathlib import Path

EXTRAS = ("aiomysql", "aiosqlite", "asyncpg", "django", "mysqlclient", "psycopg", "psycopg2", "pymysql", "sqlalchemy")


def versions():
    """Return the lower bound of each driver, which is the first requirement of its extra."""
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    found = dict(project["optional-dependencies"][extra][0].split(">=") for extra in EXTRAS)
    found["psycopg"] = found["psycopg-binary"] = found.pop("psycopg[binary]")
    return found


if __name__ == "__main__":
    print(*(f"{name}=={version}" for name, version in versions().items()))
