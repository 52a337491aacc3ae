"""The inbox: rows that commit with a handler's effect, so that a second delivery changes nothing."""
