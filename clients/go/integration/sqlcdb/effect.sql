CREATE TABLE effect (name VARCHAR(40) PRIMARY KEY, n INTEGER);

-- name: AddEffect :exec
INSERT INTO effect (name) VALUES ($1);
