"""Runs statements on the application's database: sources of connections, driver adapters, the guard, and checks.

Start with `steps`: a database operation is a generator of statements, which an `adapter` runs on a connection.

- Connections: `sources` makes them, from a URL (`urls`, `url_options`, `postgresql_options`, `mysql_options`) or from
  the application's objects. `drivers` has the adapters, `patches` their uses of private APIs, and `errors` classifies
  what they raise.
- The application's transactions: `guard` moves their commits to the end. `lexer` reads their SQL.
  `durability` syncs their commits on SQLite.
- The client's own work: `background_sql` runs checks and cleanup on separate connections, which `preparing` speeds up.
  `access` does the same for maintenance. `txn_table` has the SQL of markers and checks, and `status` answers checks
  from pg_xact_status.
- Which database this is: `identity` compares two connections, and `lineage` tells a failover from a copy.
- The client's tables: `migration` and `revision` create them, and `tables` and `keys` check them at startup.
  `visibility` and `reach` detect rows that are hidden from a role or a connection, and `exposure` grants that are
  too wide.
"""
