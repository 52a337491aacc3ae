"""The examples work as described, and detect their own failures."""
