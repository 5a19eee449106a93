-- The publisher's tables. The subscriber gets the placement in the comment after each.
CREATE TABLE accounts (id int PRIMARY KEY, n int NOT NULL, body text); -- hash(id)
CREATE TABLE users (id int PRIMARY KEY, tenant int NOT NULL, mail int NOT NULL UNIQUE, body text); -- hash(tenant)
CREATE TABLE days (id int PRIMARY KEY, n numeric(12, 2), tags text[]); -- range(id)
CREATE TABLE kinds (id int PRIMARY KEY, n int); -- reference
CREATE TABLE history (account int, delta int, note json); -- hash(account)
CREATE TABLE scratch (id int PRIMARY KEY, at timestamptz); -- none
