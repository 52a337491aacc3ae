"""The benchmarks of the Go library, and the rivals that `make bench` runs in turn with them.

`load` is the load generator in Go, and `messages` runs it against TallyMQ. `jetstream` and `rocketmq` are the rivals.
Transfers between databases use the same generator through `benchmarks.transfers`.
"""
