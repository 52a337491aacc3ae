# `sqlc generate` writes the Go files of this folder.
# They come from sqlc 1.31.1, because a dependency of 1.32.0 (sqlc-dev/doubleclick 1.1.0) could not be downloaded.
version: "2"
sql:
  - engine: postgresql
    schema: effect.sql
    queries: effect.sql
    gen:
      go: {package: sqlcdb, out: ., emit_prepared_queries: true}
