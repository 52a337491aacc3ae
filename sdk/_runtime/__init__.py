"""The lifecycle of a client: what was registered, the thread of its engine, startup and shutdown."""
