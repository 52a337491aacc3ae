"""The consumer side: groups, leases, acknowledgements, retries and dead letters."""
