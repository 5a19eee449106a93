-- UNLOGGED keeps a table out of publications. Its rows are as durable as any others.
CREATE UNLOGGED TABLE IF NOT EXISTS pg_toast.large_objects (
    id oid PRIMARY KEY,
    owner oid NOT NULL,
    -- The roles with SELECT and UPDATE, with 0 for PUBLIC. NULL means the owner alone.
    readers oid[],
    writers oid[],
    size bigint NOT NULL,
    -- Identifies the transaction that has last changed the content.
    version bigint NOT NULL
);

CREATE UNLOGGED TABLE IF NOT EXISTS pg_toast.large_object_pages (
    id oid,
    page integer,
    data bytea NOT NULL,
    PRIMARY KEY (id, page)
);

CREATE OR REPLACE VIEW pg_toast.pg_largeobject AS
SELECT id AS loid, page AS pageno, data FROM pg_toast.large_object_pages;

CREATE OR REPLACE VIEW pg_toast.pg_largeobject_metadata AS
SELECT o.id AS oid, coalesce(r.oid, 10::oid) AS lomowner, CASE WHEN o.readers IS NOT NULL THEN ARRAY(
    SELECT concat(
        quote_ident(g.name), '=',
        CASE WHEN g.id = ANY (o.readers) THEN 'r' END, CASE WHEN g.id = ANY (o.writers) THEN 'w' END,
        '/', quote_ident(coalesce(r.rolname, pg_get_userbyid(10)))
    )::aclitem
    FROM (SELECT oid, rolname::text FROM pg_catalog.pg_roles UNION ALL SELECT 0::oid, NULL) g (id, name)
    WHERE g.id = ANY (o.readers || o.writers)
    ORDER BY g.id <> o.owner, g.id
) END AS lomacl
FROM pg_toast.large_objects o LEFT JOIN pg_catalog.pg_roles r ON r.oid = o.owner;
