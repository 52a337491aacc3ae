-- The accounts of the examples and guides, for PostgreSQL, MySQL, MariaDB and SQLite.
CREATE TABLE account (id varchar(64) PRIMARY KEY, balance bigint NOT NULL CHECK (balance >= 0));
INSERT INTO account VALUES ('lilei', 1000), ('hanmeimei', 1000);
