# `sqlc generate` writes the Go files of this folder.
version: "2"
sql:
  - engine: postgresql
    schema: effect.sql
    queries: effect.sql
    gen:
      go: {package: sqlcdb, out: ., emit_prepared_queries: true}
