-- One statement per line. Each must give the same rows or SQLSTATE as in PostgreSQL.
CREATE ROLE ann LOGIN CREATEROLE CONNECTION LIMIT 3 VALID UNTIL '2030-01-01 00:00+00'
CREATE ROLE staff NOINHERIT
CREATE USER bob IN ROLE staff
CREATE ROLE carl ADMIN bob
CREATE ROLE pg_mine
CREATE ROLE twice LOGIN NOLOGIN
CREATE ROLE wrong CONNECTION LIMIT -2
SELECT rolname, rolsuper, rolinherit, rolcreaterole, rolcreatedb, rolcanlogin, rolreplication, rolbypassrls, rolconnlimit, extract(epoch FROM rolvaliduntil) FROM pg_roles
SELECT roleid::regrole::text, member::regrole::text, admin_option FROM pg_auth_members
GRANT bob TO staff
GRANT pg_read_all_data TO staff
SELECT grantee, role_name, is_grantable FROM information_schema.applicable_roles
SELECT pg_has_role('bob', 'pg_read_all_data', 'member'), pg_has_role('bob', 'pg_read_all_data', 'usage'), pg_has_role('bob', 'carl', 'member with admin option')
GRANT CREATE ON SCHEMA public TO ann
SET SESSION AUTHORIZATION ann
SELECT current_user, session_user, current_setting('is_superuser')
CREATE ROLE dan CREATEDB
CREATE ROLE eve SUPERUSER
ALTER ROLE dan BYPASSRLS
GRANT postgres TO dan
DROP ROLE ann
CREATE DATABASE mine
ALTER SYSTEM SET work_mem = '1MB'
ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO dan
ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT USAGE ON SEQUENCES TO PUBLIC
ALTER DEFAULT PRIVILEGES FOR ROLE bob GRANT SELECT ON TABLES TO dan
SELECT defaclrole::regrole::text, defaclobjtype, defaclacl::text FROM pg_default_acl
CREATE TABLE t (id serial PRIMARY KEY, a int, b text NOT NULL DEFAULT '')
GRANT UPDATE, SELECT ON t TO bob WITH GRANT OPTION
GRANT INSERT (a), UPDATE (b) ON t TO carl
GRANT SELECT ON t TO PUBLIC WITH GRANT OPTION
GRANT USAGE ON t TO bob
GRANT DELETE (a) ON t TO bob
GRANT SELECT (c) ON t TO bob
GRANT FLY ON t TO bob
GRANT SELECT ON t TO missing
ALTER TABLE t OWNER TO bob
SET SESSION AUTHORIZATION bob
GRANT SELECT, DELETE ON t TO carl WITH GRANT OPTION
GRANT carl TO dan
GRANT staff TO dan
ALTER ROLE bob PASSWORD NULL
ALTER ROLE bob CREATEDB
BEGIN
SET LOCAL ROLE carl
SELECT current_user, session_user
GRANT SELECT ON t TO bob WITH GRANT OPTION
ROLLBACK
SELECT current_user
SET ROLE carl
RESET ALL
SELECT current_user
SELECT table_name FROM information_schema.tables WHERE table_schema = 'public'
SELECT role_name FROM information_schema.enabled_roles
SELECT grantor, grantee, privilege_type, is_grantable FROM information_schema.table_privileges WHERE table_name = 't'
SET ROLE missing
DISCARD ALL
SELECT current_user, session_user
SELECT relname, relacl::text FROM pg_class WHERE relname IN ('t', 't_id_seq')
SELECT attname, attacl::text FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum > 0
SELECT grantor, grantee, column_name, privilege_type FROM information_schema.column_privileges WHERE table_name = 't'
SELECT has_table_privilege('carl', 't', 'insert'), has_any_column_privilege('carl', 't', 'insert'), has_column_privilege('carl', 't', 'a', 'insert'), has_column_privilege('carl', 't', 3::int2, 'insert'), has_table_privilege('bob', 't', 'delete, update with grant option')
SELECT has_sequence_privilege('public', 't_id_seq', 'usage'), has_schema_privilege('bob', 'public', 'create'), has_database_privilege('bob', 'postgres', 'temp'), has_table_privilege('bob', 'pg_authid', 'select'), has_table_privilege(-1::oid, 'select')
SELECT has_table_privilege('t', 'usage')
SELECT has_sequence_privilege('t', 'usage')
REVOKE SELECT ON t FROM bob
REVOKE GRANT OPTION FOR SELECT ON t FROM bob CASCADE
REVOKE UPDATE ON t FROM carl
SELECT relacl::text, (SELECT attacl::text FROM pg_attribute WHERE attrelid = oid AND attname = 'b') FROM pg_class WHERE relname = 't'
CREATE POLICY own ON t TO bob, carl USING (b = current_user) WITH CHECK (a > 0)
CREATE POLICY own ON t USING (true)
CREATE POLICY bad ON t FOR SELECT WITH CHECK (true)
CREATE POLICY bad ON t USING (max(a) > 0)
CREATE POLICY bad ON t USING (a)
ALTER TABLE t RENAME a TO amount
ALTER TABLE t ALTER amount TYPE bigint
ALTER TABLE t DROP amount
SELECT policyname, permissive, roles::text, cmd, qual, with_check FROM pg_policies
SELECT classid::regclass::text, objsubid, refobjid::regrole::text, deptype FROM pg_shdepend
CREATE POLICY listed ON t USING (id IN (SELECT x.id FROM t x WHERE x.b = 't.b') AND amount > (SELECT 1))
SELECT qual FROM pg_policies WHERE policyname = 'listed'
DROP ROLE bob
DROP ROLE ann
REASSIGN OWNED BY ann TO dan
SELECT relname, relowner::regrole::text, relacl::text FROM pg_class WHERE relname IN ('t', 't_id_seq')
DROP OWNED BY ann, bob
DROP ROLE ann
SELECT roles::text FROM pg_policies
SELECT makeaclitem('bob'::regrole, 'dan'::regrole, 'select', true), makeaclitem(0, 'dan'::regrole, 'USAGE', false)
SELECT makeaclitem(0, 'dan'::regrole, 'FLY', false)
DROP OWNED BY dan
SELECT count(*) FROM pg_class WHERE relname = 't'
DROP ROLE bob, dan, carl, staff
