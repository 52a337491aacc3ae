"""Administration use cases, independent of any protocol, with one package for each subject.

Each is the handler of a row in `operations.table`, which has authorized its caller. It takes a `Principal` and plain
values, validates them, and returns plain values or raises `Refused`. A zero limit or setting selects the default.
"""
