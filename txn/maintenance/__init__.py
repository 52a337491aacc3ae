"""Housekeeping commands: timers, queue ownership and retention."""
