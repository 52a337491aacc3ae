"""Database support: the SQL of markers, inbox, key locks and outbox, and one adapter per driver.

An adapter is imported only when a connection of its driver is first seen, so no driver needs to be installed.
"""
