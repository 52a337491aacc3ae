"""Housekeeping commands: timers, queue ownership and retention.

- `timer` fires the timers that are due, and `time_steps` adjusts them when the shard's time steps.
- `ownership` creates and drops queues.
- `trimming` removes the messages that all groups have finished, and `purging` removes messages regardless.
- `counting` adds what was stored earlier to the usage counters.
"""
