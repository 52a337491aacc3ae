"""Tests of the benchmark harness: selecting, computing, saving and comparing results."""
