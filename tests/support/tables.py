"""Check every row of a large table in one test. As parameters, the rows would cost far more than their checks."""

from collections.abc import Callable, Iterable


def for_each[Row](rows: Iterable[Row]) -> Callable[[Callable[[Row], None]], Callable[[], None]]:
    """Turn a check of one row into a test of all rows. A failure names its row."""
    table = list(rows)

    def decorate(check: Callable[[Row], None]) -> Callable[[], None]:
        def test() -> None:
            assert table, "the table is empty"
            for row in table:
                try:
                    check(row)
                except BaseException as error:
                    error.add_note(f"in the row {row!r}")
                    raise

        return test

    return decorate
