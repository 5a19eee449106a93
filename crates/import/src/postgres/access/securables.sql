-- The objects that have an owner and privileges. Schemas come first and default privileges last.
WITH object (rank, class, oid, kind, name, word, owner, acl, code, runs_as_owner) AS (
    SELECT 0, tableoid, oid, 'DATABASE', quote_ident($1), datname, datdba, datacl, 'd', false
    FROM pg_database WHERE datname = current_database()
    UNION ALL
    SELECT 1, tableoid, oid, 'SCHEMA', quote_ident(nspname), nspname, nspowner, nspacl, 'n', false
    FROM pg_namespace WHERE nspname !~ '^pg_' AND nspname <> 'information_schema'
    UNION ALL
    SELECT 2, tableoid, oid, CASE typtype WHEN 'd' THEN 'DOMAIN' ELSE 'TYPE' END,
        oid::regtype::text, typname, typowner, typacl, 'T', false
    FROM pg_type WHERE oid = ANY ($2)
    UNION ALL
    SELECT 3, tableoid, oid, CASE prokind WHEN 'p' THEN 'PROCEDURE' ELSE 'FUNCTION' END,
        oid::regprocedure::text, proname, proowner, proacl, 'f', prosecdef
    FROM pg_proc WHERE oid = ANY ($2)
    UNION ALL
    SELECT 4, tableoid, oid,
        CASE relkind WHEN 'v' THEN 'VIEW' WHEN 'm' THEN 'MATERIALIZED VIEW' ELSE 'TABLE' END,
        oid::regclass::text, relname, relowner, relacl, 'r',
        relkind IN ('v', 'm') AND NOT coalesce(
            (SELECT option_value FROM pg_options_to_table(reloptions)
             WHERE option_name = 'security_invoker')::bool, false)
    FROM pg_class WHERE oid = ANY ($2) AND relkind IN ('r', 'p', 'v', 'm')
    UNION ALL
    SELECT 5, tableoid, oid, 'SEQUENCE', oid::regclass::text, relname, relowner, relacl, 's', false
    FROM pg_class WHERE oid = ANY ($2) AND relkind = 'S'
    UNION ALL
    SELECT 6, d.tableoid, d.oid, 'DEFAULT', coalesce(' IN SCHEMA ' || quote_ident(nspname), ''),
        kinds.word::name, defaclrole, defaclacl, 'r', false
    FROM pg_default_acl d LEFT JOIN pg_namespace n ON n.oid = defaclnamespace
    JOIN (VALUES ('r', 'TABLES'), ('S', 'SEQUENCES'), ('f', 'FUNCTIONS'), ('T', 'TYPES'),
        ('n', 'SCHEMAS')) kinds (code, word) ON kinds.code = defaclobjtype::text
)
SELECT class, oid, kind, name, word::text, pg_get_userbyid(owner)::text AS owner, runs_as_owner,
    acl IS NULL AND NOT coalesce(has_columns, false) AS has_default_privileges,
    kind = 'SEQUENCE' AND EXISTS (
        SELECT FROM pg_depend WHERE classid = class AND objid = o.oid AND deptype IN ('a', 'i')
    ) AS follows_table,
    coalesce(grantees, '{}') AS grantees, coalesce(privileges, '{}') AS privileges,
    coalesce(options, '{}') AS options
FROM object o, LATERAL (
    SELECT array_agg(CASE grantee WHEN 0 THEN 'public' ELSE pg_get_userbyid(grantee)::text END),
        array_agg(list), array_agg(is_grantable), bool_or(has_columns)
    FROM (
        SELECT grantee, is_grantable, string_agg(DISTINCT privilege_type || columns, ', ') AS list,
            bool_or(columns <> '') AS has_columns
        FROM (
            SELECT coalesce(acl, acldefault(code::"char", owner)), ''
            UNION ALL
            SELECT attacl, format(' (%I)', attname) FROM pg_attribute
            WHERE rank = 4 AND attrelid = o.oid AND attnum > 0 AND NOT attisdropped
        ) lists (items, columns), aclexplode(nullif(items, '{}'))
        -- PostgreSQL 17 added this privilege, which CortexDB lacks.
        WHERE privilege_type <> 'MAINTAIN'
        GROUP BY grantee, is_grantable
    ) grouped
) grants (grantees, privileges, options, has_columns)
ORDER BY rank, name
