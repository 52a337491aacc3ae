"""A command takes its database's URL from a file, and follows that file when it changes."""

import pytest

from tallymq._db.steps import Statement
from tallymq._relay.database import Database
from tallymq._relay.url_file import read_url
from tallymq.cli.database_url import FILE_VARIABLE, URL_VARIABLE, url_reader
from tallymq.cli.exits import Exit
from tallymq.exceptions import ConfigurationError
from tests.support.sdk.relay import on_postgresql


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setenv(FILE_VARIABLE, str(tmp_path / "url"))
    return tmp_path / "url"


def role(_dialect):
    return (yield Statement("SELECT current_user::text")).rows[0][0]


@on_postgresql
@pytest.mark.parametrize("driver", ["", "+asyncpg"])
def test_a_new_connection_uses_the_last_valid_url(db, file, caplog, driver):
    url = db.url.replace("://", f"{driver}://")
    db.do("DROP ROLE IF EXISTS next", "CREATE ROLE next LOGIN")
    file.write_text(url.replace("bank@", "bank:old-secret@"))
    database = Database(url_reader(()))
    assert database.ask(role) == "bank"
    file.write_text(url.replace("bank@", "next:new-secret@") + "\n")
    assert database.ask(role) == "next"
    for content in ("", "mysql://root@127.0.0.1/bank", url.replace("bank@", "bank:%hunter2@h:x")):
        file.write_text(content)
        assert [database.ask(role), database.ask(role)] == ["next", "next"]
    assert caplog.text.count("The last database URL stays in use") == 3
    assert "hunter2" not in caplog.text
    assert database.redacted("old-secret new-secret") == "*** ***"


def test_an_argument_comes_before_the_file_and_the_file_before_the_variable(db, file, bare_cli, monkeypatch):
    monkeypatch.setenv(URL_VARIABLE, "sqlite:///absent.db")
    assert bare_cli("relay", "status", db.url).code == Exit.OK
    file.write_text(db.url)
    for words in (("relay", "status"), ("doctor",), ("migrate", "--apply"), ("saga", "list")):
        assert bare_cli(*words).code == Exit.OK, words


def test_a_wrong_file_is_named_without_a_password(file, bare_cli, monkeypatch):
    def refusal():
        ran = bare_cli("relay")
        assert ran.code == Exit.USAGE
        assert "hunter2" not in ran.err
        return ran.err

    assert "cannot be read" in refusal()
    file.write_text("hunter2")
    assert "does not hold a database URL" in refusal()
    monkeypatch.setenv(FILE_VARIABLE, "postgresql://bank:hunter2@127.0.0.1/bank")
    assert "takes the path of a file" in refusal()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_the_file_may_be_saved_as_windows_saves_it(file, encoding):
    url = "postgresql://bank:é@127.0.0.1/bank"
    file.write_bytes(f"{url}\r\n".encode(encoding))
    assert url_reader(())() == url


def test_a_file_in_another_encoding_is_refused_by_name(file):
    file.write_text("postgresql://bank:sécret@127.0.0.1/bank", "latin-1")
    with pytest.raises(ConfigurationError, match=f"{file} is not UTF-8") as refused:
        read_url(file)
    assert "cret" not in str(refused.value)
