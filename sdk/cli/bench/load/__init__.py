"""The load generator of `tallymq bench` and the benchmarks. It needs the extra `bench`.

`latency` has the histogram, `pace` the closed and the open loop, and `work` the operations, each timed from when it was
due. `__main__` runs them in a process of its own, which is given an `offer`. `result` combines what these
processes report.
"""
