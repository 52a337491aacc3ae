"""The server process: startup, wiring, shutdown and the supervisor of `--processes`."""
