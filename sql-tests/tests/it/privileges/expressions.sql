CREATE ROLE app
CREATE SCHEMA app AUTHORIZATION app
CREATE SCHEMA private
CREATE TABLE docs (id int PRIMARY KEY, body text)
INSERT INTO docs VALUES (1, 'secret')
CREATE FUNCTION private.peek() RETURNS text SECURITY DEFINER RETURN (SELECT body FROM docs)
CREATE FUNCTION private.twice(n int) RETURNS int IMMUTABLE RETURN n * 2
CREATE SEQUENCE private.s
CREATE TYPE private.mood AS ENUM ('calm')
CREATE FUNCTION closed(n int) RETURNS int IMMUTABLE RETURN n * 3
REVOKE EXECUTE ON FUNCTION closed FROM PUBLIC
CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'
CREATE DOMAIN small AS int CHECK (private.twice(VALUE) < 10)
CREATE TABLE given (id int PRIMARY KEY, a int DEFAULT private.twice(1), b int DEFAULT closed(1))
CREATE TABLE checked (id int PRIMARY KEY CHECK (closed(id) > 0))
GRANT ALL ON given, checked TO app
SET ROLE app
CREATE TABLE t (id int PRIMARY KEY, v text)
INSERT INTO t VALUES (1)
-- The creator of a definition needs USAGE.
CREATE TEMP TABLE x (v text DEFAULT private.peek())
CREATE TABLE x (v int DEFAULT nextval('private.s'))
CREATE TABLE x (v text DEFAULT 'calm'::private.mood)
ALTER TABLE t ALTER v SET DEFAULT private.peek()
ALTER TABLE t ADD w text DEFAULT private.peek()
ALTER TABLE t ALTER v TYPE int USING private.twice(id)
ALTER TABLE t ADD CHECK (private.twice(id) > 0)
ALTER TABLE t ADD g int GENERATED ALWAYS AS (private.twice(id)) STORED
CREATE INDEX ON t (private.twice(id))
CREATE INDEX ON t (id) WHERE private.twice(id) > 0
CREATE DOMAIN d AS text DEFAULT private.peek()
CREATE DOMAIN d AS int CHECK (private.twice(VALUE) > 0)
CREATE TRIGGER w BEFORE INSERT ON t FOR EACH ROW WHEN (private.peek() > '') EXECUTE FUNCTION pass()
CREATE POLICY p ON t USING (private.peek() > '')
CREATE VIEW v AS SELECT private.peek()
CREATE MATERIALIZED VIEW v AS SELECT private.peek()
CREATE FUNCTION f(a text DEFAULT private.peek()) RETURNS text RETURN a
CREATE FUNCTION f() RETURNS text RETURN private.peek()
CREATE FUNCTION f() RETURNS text LANGUAGE sql AS 'SELECT private.peek()'
-- Its user does not.
SELECT 1::small
DO 'DECLARE n small := 2; BEGIN END'
INSERT INTO given (id, b) VALUES (1, 0) RETURNING a
UPDATE given SET a = DEFAULT WHERE b = 0 RETURNING a
-- An inlined function needs EXECUTE.
UPDATE given SET b = DEFAULT WHERE b = 0
INSERT INTO checked VALUES (1)
CREATE INDEX ON t (closed(id))
ALTER TABLE t ADD g int GENERATED ALWAYS AS (closed(id)) STORED
PREPARE echo(text) AS SELECT $1
EXECUTE echo(closed(1))
EXECUTE echo(private.peek())
EXPLAIN EXECUTE echo(closed(1))
COPY t FROM STDIN WHERE private.twice(id) > 0
-- EXPLAIN needs the privileges of the statement that it names.
PREPARE wipe AS DELETE FROM docs
EXPLAIN ANALYZE EXECUTE wipe
EXPLAIN EXECUTE wipe
EXPLAIN ANALYZE DECLARE c CURSOR FOR SELECT * FROM docs WHERE body LIKE 's%'
RESET ROLE
TABLE docs
-- These places can call a function that is not inlined.
EXPLAIN ANALYZE SELECT private.peek()
EXPLAIN ANALYZE SELECT count(*) FROM docs WHERE body = private.peek()
EXPLAIN ANALYZE UPDATE docs SET body = private.peek() WHERE body = private.peek()
EXECUTE echo(private.peek())
EXPLAIN ANALYZE EXECUTE echo(private.peek())
CREATE TABLE copied AS EXECUTE echo(private.peek())
TABLE copied
CREATE FUNCTION add(n int) RETURNS int LANGUAGE sql AS 'INSERT INTO docs VALUES (n) RETURNING id'
PREPARE put(int) AS INSERT INTO docs VALUES ($1)
EXECUTE put(add(2))
EXECUTE put(add(3) + 1)
EXPLAIN ANALYZE SELECT add(id + 10) FROM docs
TABLE docs
