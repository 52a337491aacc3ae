-- The table of the Go, Java and Spring examples, and of the Node.js guide.
CREATE TABLE account (id text PRIMARY KEY, balance bigint NOT NULL CHECK (balance >= 0));
INSERT INTO account VALUES ('lilei', 1000), ('hanmeimei', 1000);
