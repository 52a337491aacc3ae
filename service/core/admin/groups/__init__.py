"""Consumer groups: their `handlers`, `group_lags` and `dead_letters`, and `replay` for resets and searches."""
