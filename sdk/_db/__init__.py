"""Runs statements on the application's database: sources of connections, driver adapters, the guard, and checks."""
