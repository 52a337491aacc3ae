"""Deletes old inbox rows, finished sagas and barriers, for `inbox_keep=` (in `upkeep`) and `tally.admin`."""
