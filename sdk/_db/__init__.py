"""Runs statements on the application's database: sources of connections, adapters, and the SQL of sending."""
