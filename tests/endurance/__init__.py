"""The endurance run: `make endurance`. See docs/correctness.md.

`__main__` starts three nodes (`node_program`) and one SDK process (`client_program`), both with smaller `limits`. That
process offers the steady `load` and the `visitors` that come and go. `sampling` measures them, `verdict` decides
whether every series has levelled off, and `plot` draws them.

The log can grow without a leak while the machine gets busier, because compaction yields to other work. A client grows
by up to 11 MiB per connection, whose HTTP/2 library remembers the last 65,536 calls.
"""
