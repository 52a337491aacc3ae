"""The libraries on the newest runtimes, databases and frameworks: `make soak PARTS=newest`."""
