"""Who may do what: `users` with their keys and grants, `tenants` with their quotas, and reading the `audit` log."""
