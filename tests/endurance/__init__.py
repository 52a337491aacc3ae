"""The endurance run: `make endurance`. See docs/correctness.md.

`__main__` starts three nodes (`node_program`) and one SDK process (`client_program`), both with smaller `limits`. That
process offers the steady `load` and the `visitors` that come and go. `sampling` measures them, `verdict` decides
whether every series has levelled off, and `plot` draws them.
"""
