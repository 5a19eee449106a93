-- One statement per line. Each must give the same rows or SQLSTATE as in PostgreSQL.
SELECT * FROM docs
SELECT * FROM docs WHERE tenant = 1 AND id = 1
SELECT * FROM docs WHERE tenant = 3 AND id = 1
SELECT EXISTS (SELECT 1 FROM docs WHERE tenant = 3 AND id = 4)
SELECT count(*), max(body) FROM docs
SELECT id FROM docs ORDER BY tenant DESC, id DESC LIMIT 1
SELECT x, y FROM docs d (x, y) WHERE y = 1
SELECT p.id, d.body FROM plain p LEFT JOIN docs d USING (id)
SELECT p.id, d.body FROM docs d FULL JOIN plain p USING (id)
SELECT id, (SELECT max(body) FROM docs WHERE docs.id = plain.id) FROM plain
SELECT id FROM plain WHERE id NOT IN (SELECT id FROM docs)
SELECT p.id, l.body FROM plain p, LATERAL (SELECT body FROM docs WHERE id >= p.id ORDER BY id LIMIT 1) l
SELECT id FROM docs TABLESAMPLE BERNOULLI (100)
SELECT id FROM docs FOR UPDATE
SELECT * FROM notes
SELECT * FROM closed
SELECT * FROM circular
SELECT * FROM everything
SELECT * FROM invoked
SELECT row_security_active('docs'), row_security_active('plain')
COPY docs TO STDOUT
-- Expressions that would reveal a hidden row.
SELECT id FROM docs WHERE body::int > 0
SELECT id FROM docs WHERE id = 4 AND body::int > 0
SELECT id FROM docs WHERE id = 4 AND body ~ ('(' || id)
SELECT n FROM (SELECT body::int AS n FROM docs) d WHERE n > 0
SELECT d.id FROM docs d JOIN plain p ON d.body::int % 10 = p.id
SELECT id FROM docs d WHERE EXISTS (SELECT FROM plain WHERE plain.id = d.id AND d.body::int > 0)
SELECT body FROM docs GROUP BY body HAVING body::int > 0
SELECT count(*) FROM docs WHERE set_config('app.seen', concat(current_setting('app.seen', true), body), true) LIKE '%secret%'
SELECT id FROM notes WHERE body::int > 0
SELECT id FROM invoked WHERE body::int > 0
SELECT id FROM guarded WHERE body::int > 0
SELECT count(*) FROM pg_stats WHERE tablename = 'docs'
UPDATE guarded SET body = '7' WHERE body::int > 0
DELETE FROM guarded WHERE id = 4 AND body::int > 0
UPDATE docs SET body = body::int + 1 WHERE body::int > 0 RETURNING body
-- Writes.
INSERT INTO docs VALUES (1, 9, 'new')
INSERT INTO docs VALUES (3, 1, 'taken')
INSERT INTO docs VALUES (1, 9, 'new', true)
INSERT INTO docs VALUES (1, 9, 'new', true) RETURNING id
INSERT INTO docs SELECT 1, id + 10, body FROM docs
INSERT INTO docs VALUES (1, 1, 'x') ON CONFLICT (tenant, id) DO UPDATE SET body = excluded.body RETURNING body
INSERT INTO docs VALUES (1, 5, 'x') ON CONFLICT (tenant, id) DO UPDATE SET body = excluded.body
INSERT INTO docs VALUES (1, 1, 'x') ON CONFLICT (tenant, id) DO UPDATE SET is_draft = true
INSERT INTO docs VALUES (1, 5, 'x') ON CONFLICT DO NOTHING
INSERT INTO notes VALUES (9, 2)
INSERT INTO notes VALUES (90, 1)
INSERT INTO notes VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET body = 'x' RETURNING body
INSERT INTO notes VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET doc = 4
INSERT INTO notes VALUES (3, 1) ON CONFLICT (id) DO UPDATE SET doc = 1
INSERT INTO stars VALUES (1, 1), (3, 1) ON CONFLICT (id) DO UPDATE SET doc = 1
INSERT INTO stars VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET doc = 99
INSERT INTO stars VALUES (2, 1) ON CONFLICT (id) DO UPDATE SET doc = 1
INSERT INTO closed VALUES (2)
UPDATE docs SET body = 'x'
UPDATE docs SET body = 'x' WHERE tenant = 3 AND id = 1
UPDATE docs SET is_draft = true WHERE id = 1
UPDATE docs SET body = p.body FROM plain p WHERE p.id = docs.id
UPDATE notes SET doc = 4
UPDATE notes SET doc = 1 RETURNING id
UPDATE invoked SET body = 'x' WHERE id = 1
DELETE FROM docs
DELETE FROM docs WHERE id > 0
DELETE FROM docs WHERE tenant = 3 AND id = 1
DELETE FROM notes RETURNING id
CREATE TEMP TABLE kept AS SELECT * FROM docs
