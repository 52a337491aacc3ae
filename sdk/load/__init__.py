"""The load generator of `tallymq bench` and the benchmarks. It needs the extra `bench`.

`latency.py` has the histogram, `pace.py` the closed and the open loop, and `work.py` the operations, each timed from
when it was due. `python -m tallymq.load` runs them in a process of its own.
"""
