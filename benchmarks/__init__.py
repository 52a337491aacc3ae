"""Benchmarks of TallyMQ on three local nodes, and of a minimal baseline (the trial) of the same data path."""
