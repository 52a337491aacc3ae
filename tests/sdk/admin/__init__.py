"""`tally.admin`."""
