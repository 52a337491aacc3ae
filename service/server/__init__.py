"""The server process: the `components` of a `node` and a `gateway`, and the `supervisor` of `--processes`."""
