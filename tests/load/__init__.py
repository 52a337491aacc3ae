"""Tests of the load generator: latency recording and pacing."""
