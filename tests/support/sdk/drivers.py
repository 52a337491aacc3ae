"""The adapters that the tests run, by database."""

SQLITE = ["sqlite3", "aiosqlite", "sqlalchemy-session-pysqlite", "sqlalchemy-asyncsession-aiosqlite"]
POSTGRESQL = [
    "psycopg",
    "psycopg2",
    "psycopg-async",
    "psycopg-async-pool",
    "asyncpg",
    "asyncpg-pool",
    "sqlalchemy-session-psycopg",
    "sqlalchemy-async-psycopg",
    "sqlalchemy-asyncsession-psycopg",
    "sqlalchemy-asyncsession-asyncpg",
]
MYSQL = [
    "pymysql",
    "aiomysql",
    "aiomysql-pool",
    "sqlalchemy-session-pymysql",
    "sqlalchemy-asyncsession-aiomysql",
]
