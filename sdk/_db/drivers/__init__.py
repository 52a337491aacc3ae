"""One adapter per driver. Each is imported when its first connection is seen, so no driver needs to be installed.

- PostgreSQL: `psycopg` (blocking and async), `psycopg2` and `asyncpg`.
- MySQL and MariaDB: `pymysql`, `mysqlclient` and `aiomysql`, which share `mysql`.
- SQLite: `sqlite`, which `aiosqlite` runs on the connection's thread.
"""
