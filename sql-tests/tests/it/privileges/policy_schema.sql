CREATE ROLE tenant
CREATE TABLE docs (tenant int, id int, body text, is_draft bool NOT NULL DEFAULT false, PRIMARY KEY (tenant, id))
CREATE INDEX ON docs (id)
-- Only the rows of tenant 3 and the drafts are not numbers, so a cast that sees them fails.
INSERT INTO docs VALUES (1, 1, '11'), (1, 2, '12'), (2, 1, '21'), (2, 3, '23'), (3, 1, 'secret'), (3, 4, 'secret')
INSERT INTO docs VALUES (1, 5, 'secret', true)
ALTER TABLE docs ENABLE ROW LEVEL SECURITY
CREATE POLICY own ON docs USING (tenant = current_setting('app.tenant')::int)
CREATE POLICY published ON docs AS RESTRICTIVE FOR SELECT USING (NOT is_draft)
CREATE TABLE notes (id int PRIMARY KEY, doc int, body text, twice int GENERATED ALWAYS AS (id * 2) STORED)
INSERT INTO notes VALUES (1, 2, '1'), (2, 3, '2'), (3, 4, 'secret')
ALTER TABLE notes ENABLE ROW LEVEL SECURITY
CREATE POLICY of_docs ON notes USING (doc IN (SELECT id FROM docs))
CREATE POLICY small ON notes AS RESTRICTIVE FOR INSERT WITH CHECK (twice < 100)
CREATE TABLE closed (id int PRIMARY KEY)
INSERT INTO closed VALUES (1)
ALTER TABLE closed ENABLE ROW LEVEL SECURITY
CREATE TABLE circular (id int PRIMARY KEY)
ALTER TABLE circular ENABLE ROW LEVEL SECURITY
CREATE TABLE stars (id int PRIMARY KEY, doc int)
INSERT INTO stars VALUES (1, 1), (2, 99)
GRANT ALL ON stars TO PUBLIC
ALTER TABLE stars ENABLE ROW LEVEL SECURITY
CREATE POLICY of_docs ON stars USING (EXISTS (SELECT FROM docs WHERE docs.id = doc))
CREATE POLICY circular ON circular USING (id IN (SELECT id FROM circular))
CREATE TABLE plain (id int PRIMARY KEY, body text)
INSERT INTO plain VALUES (1, '1'), (2, '2'), (4, 'secret')
CREATE VIEW guarded WITH (security_barrier) AS SELECT * FROM plain WHERE length(body) < 3
CREATE VIEW everything AS SELECT tenant, id FROM docs
CREATE VIEW invoked WITH (security_invoker) AS SELECT * FROM docs
GRANT ALL ON ALL TABLES IN SCHEMA public TO tenant
