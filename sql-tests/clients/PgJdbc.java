import java.io.StringReader;
import java.io.StringWriter;
import java.math.BigDecimal;
import java.sql.Array;
import java.sql.BatchUpdateException;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.ResultSetMetaData;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.sql.Types;
import java.time.LocalDate;
import java.time.OffsetDateTime;
import java.time.ZoneOffset;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.UUID;
import org.postgresql.PGConnection;
import org.postgresql.PGResultSetMetaData;

/**
 * pgjdbc: what an application and its tools ask of DatabaseMetaData, and statements in text and, as
 * the driver has it from their fifth run on, in binary.
 *
 * <p>Reads PGHOST, PGPORT, PGUSER and PGDATABASE. Exits with 0 if everything is as a PostgreSQL
 * would have it.
 */
public class PgJdbc {
    private static final String SCHEMA = """
        DROP SCHEMA IF EXISTS jdbc CASCADE;
        CREATE SCHEMA jdbc;
        SET search_path = jdbc;
        CREATE TABLE owner (id serial PRIMARY KEY, name varchar(40) NOT NULL UNIQUE);
        COMMENT ON TABLE owner IS 'who has pets';
        CREATE TABLE pet (
            owner_id int REFERENCES owner ON DELETE CASCADE ON UPDATE SET NULL DEFERRABLE,
            n int NOT NULL,
            kind text DEFAULT 'cat',
            weight numeric(6,2),
            born date,
            seen timestamptz DEFAULT now(),
            names text[],
            body jsonb,
            key uuid,
            CONSTRAINT pet_key PRIMARY KEY (n, owner_id));
        COMMENT ON COLUMN pet.kind IS 'a cat, mostly';
        CREATE INDEX pet_by_weight ON pet (weight DESC, lower(kind)) WHERE weight > 0;
        CREATE VIEW heavy AS SELECT * FROM pet WHERE weight > 10;
        CREATE TABLE visit (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, owner_id int, n int,
            FOREIGN KEY (n, owner_id) REFERENCES pet (n, owner_id));
        """;

    public static void main(String[] arguments) throws Exception {
        String url = "jdbc:postgresql://" + System.getenv("PGHOST") + ":" + System.getenv("PGPORT")
            + "/" + System.getenv("PGDATABASE");
        Properties properties = new Properties();
        properties.setProperty("user", System.getenv("PGUSER"));
        properties.setProperty("currentSchema", "jdbc");
        try (Connection connection = DriverManager.getConnection(url, properties)) {
            try (Statement statement = connection.createStatement()) {
                statement.execute(SCHEMA);
            }
            DatabaseMetaData metadata = connection.getMetaData();
            tables(metadata);
            keys(metadata);
            types(metadata);
            statements(connection);
            transactions(connection);
            results(connection);
            copy(connection);
            largeObjects(connection);
            try (Statement statement = connection.createStatement()) {
                statement.execute("DROP SCHEMA jdbc CASCADE");
            }
            System.out.println("pgjdbc " + metadata.getDriverVersion() + " ok");
        }
    }

    private static void tables(DatabaseMetaData metadata) throws SQLException {
        expect("PostgreSQL", metadata.getDatabaseProductName());
        expect(List.of("jdbc"), rows(metadata.getSchemas(null, "jdbc"), "TABLE_SCHEM"));
        expect(List.of(
            "heavy VIEW null",
            "owner TABLE who has pets",
            "pet TABLE null",
            "visit TABLE null"),
            sorted(rows(metadata.getTables(null, "jdbc", "%", new String[] {"TABLE", "VIEW"}),
                "TABLE_NAME", "TABLE_TYPE", "REMARKS")));
        expect(List.of("owner_id_seq SEQUENCE", "visit_id_seq SEQUENCE"),
            rows(metadata.getTables(null, "jdbc", null, new String[] {"SEQUENCE"}),
                "TABLE_NAME", "TABLE_TYPE"));
        expect(true, rows(metadata.getTableTypes(), "TABLE_TYPE").contains("MATERIALIZED VIEW"));
        expect(List.of(
            "owner_id int4 4 10 0 0 null NO 1",
            "n int4 4 10 0 0 null NO 2",
            "kind text 12 2147483647 0 1 'cat'::text YES 3",
            "weight numeric 2 6 2 1 null YES 4",
            "born date 91 13 0 1 null YES 5",
            "seen timestamptz 93 35 6 1 now() YES 6",
            "names _text 2003 2147483647 0 1 null YES 7",
            "body jsonb 1111 2147483647 0 1 null YES 8",
            "key uuid 1111 2147483647 0 1 null YES 9"),
            rows(metadata.getColumns(null, "jdbc", "pet", "%"), "COLUMN_NAME", "TYPE_NAME",
                "DATA_TYPE", "COLUMN_SIZE", "DECIMAL_DIGITS", "NULLABLE", "COLUMN_DEF",
                "IS_NULLABLE", "ORDINAL_POSITION"));
        expect(List.of("id YES nextval('owner_id_seq'::regclass)"),
            rows(metadata.getColumns(null, "jdbc", "owner", "id"),
                "COLUMN_NAME", "IS_AUTOINCREMENT", "COLUMN_DEF"));
        expect(List.of("a cat, mostly"),
            rows(metadata.getColumns(null, "jdbc", "pet", "kind"), "REMARKS"));
        expect(9, rows(metadata.getColumns(null, "jdbc", "heavy", null), "COLUMN_NAME").size());
    }

    private static void keys(DatabaseMetaData metadata) throws SQLException {
        expect(List.of("n 1 pet_key", "owner_id 2 pet_key"),
            rows(metadata.getPrimaryKeys(null, "jdbc", "pet"),
                "COLUMN_NAME", "KEY_SEQ", "PK_NAME"));
        String[] columns = {"PKTABLE_NAME", "PKCOLUMN_NAME", "FKTABLE_NAME", "FKCOLUMN_NAME",
            "KEY_SEQ", "UPDATE_RULE", "DELETE_RULE", "FK_NAME", "PK_NAME", "DEFERRABILITY"};
        List<String> toOwner = List.of("owner id pet owner_id 1 2 0 pet_owner_id_fkey owner_pkey 6");
        List<String> toPet = List.of("pet n visit n 1 3 3 visit_n_owner_id_fkey pet_key 7",
            "pet owner_id visit owner_id 2 3 3 visit_n_owner_id_fkey pet_key 7");
        expect(toOwner, rows(metadata.getImportedKeys(null, "jdbc", "pet"), columns));
        expect(toPet, rows(metadata.getImportedKeys(null, "jdbc", "visit"), columns));
        expect(toOwner, rows(metadata.getExportedKeys(null, "jdbc", "owner"), columns));
        expect(toPet,
            rows(metadata.getCrossReference(null, "jdbc", "pet", null, "jdbc", "visit"), columns));
        expect(List.of(
            "f pet_key 3 1 n A null",
            "f pet_key 3 2 owner_id A null",
            "t pet_by_weight 3 1 weight D (weight > (0)::numeric)",
            "t pet_by_weight 3 2 lower(kind) A (weight > (0)::numeric)"),
            rows(metadata.getIndexInfo(null, "jdbc", "pet", false, true), "NON_UNIQUE",
                "INDEX_NAME", "TYPE", "ORDINAL_POSITION", "COLUMN_NAME", "ASC_OR_DESC",
                "FILTER_CONDITION"));
        expect(List.of("owner_name_key name", "owner_pkey id"),
            sorted(rows(metadata.getIndexInfo(null, "jdbc", "owner", true, true),
                "INDEX_NAME", "COLUMN_NAME")));
        int session = DatabaseMetaData.bestRowSession;
        expect(List.of("n int4", "owner_id int4"),
            sorted(rows(metadata.getBestRowIdentifier(null, "jdbc", "pet", session, false),
                "COLUMN_NAME", "TYPE_NAME")));
        expect(true, rows(metadata.getTablePrivileges(null, "jdbc", "pet"),
            "PRIVILEGE").contains("SELECT"));
        expect(true, rows(metadata.getColumnPrivileges(null, "jdbc", "pet", "n"),
            "PRIVILEGE").contains("UPDATE"));
    }

    private static void types(DatabaseMetaData metadata) throws SQLException {
        List<String> types =
            rows(metadata.getTypeInfo(), "TYPE_NAME", "DATA_TYPE", "AUTO_INCREMENT");
        for (String type : List.of("int4 4 f", "bigserial -5 t", "varchar 12 f", "_text 2003 f",
                "timestamptz 93 f")) {
            expect(true, types.contains(type));
        }
        // PostgreSQL has the row types of tables here, and CortexDB does not.
        expect(List.of(), rows(metadata.getUDTs(null, "public", "no%", null), "TYPE_NAME"));
        expect(true, rows(metadata.getFunctions(null, "pg_catalog", "low%"),
            "FUNCTION_NAME").contains("lower"));
        expect(true, rows(metadata.getFunctionColumns(null, "pg_catalog", "lower", "%"),
            "TYPE_NAME").contains("text"));
        expect(List.of(), rows(metadata.getProcedures(null, "jdbc", "%"), "PROCEDURE_NAME"));
        expect(true, metadata.getSQLKeywords().contains("ilike"));
        expect(63, metadata.getMaxColumnNameLength());
    }

    private static void statements(Connection connection) throws SQLException {
        try (PreparedStatement insert = connection.prepareStatement(
                "INSERT INTO owner (name) VALUES (?)", Statement.RETURN_GENERATED_KEYS)) {
            for (String name : List.of("Ann", "Bob", "Cid")) {
                insert.setString(1, name);
                insert.addBatch();
            }
            expect(3, insert.executeBatch().length);
            expect(List.of("1", "2", "3"), rows(insert.getGeneratedKeys(), "id"));
        }
        UUID key = UUID.fromString("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11");
        OffsetDateTime seen =
            OffsetDateTime.of(2026, 11, 22, 18, 30, 0, 123_456_000, ZoneOffset.UTC);
        Array names = connection.createArrayOf("text", new String[] {"Tom", null, "a,b"});
        try (PreparedStatement insert = connection.prepareStatement(
                "INSERT INTO pet VALUES (?, ?, DEFAULT, ?, ?, ?, ?, ?::jsonb, ?)");
                PreparedStatement select = connection.prepareStatement(
                    "SELECT * FROM pet WHERE n = ? AND weight < ? AND key = ? AND seen <= ?")) {
            for (int n = 1; n <= 10; n++) {
                insert.setInt(1, n % 3 + 1);
                insert.setInt(2, n);
                insert.setBigDecimal(3, new BigDecimal(n + ".50"));
                insert.setObject(4, LocalDate.of(2026, 1, n));
                insert.setObject(5, seen);
                insert.setArray(6, names);
                insert.setString(7, "{\"n\": " + n + "}");
                insert.setObject(8, key);
                expect(1, insert.executeUpdate());
                select.setInt(1, n);
                select.setDouble(2, 100);
                select.setObject(3, key);
                select.setObject(4, seen);
                try (ResultSet row = select.executeQuery()) {
                    expect(true, row.next());
                    expect("cat", row.getString("kind"));
                    expect(new BigDecimal(n + ".50"), row.getBigDecimal("weight"));
                    expect(LocalDate.of(2026, 1, n), row.getObject("born", LocalDate.class));
                    expect(seen, row.getObject("seen", OffsetDateTime.class));
                    expect("a,b", ((String[]) row.getArray("names").getArray())[2]);
                    expect("{\"n\": " + n + "}", row.getString("body"));
                    expect(key, row.getObject("key"));
                }
            }
        }
        try (PreparedStatement any = connection.prepareStatement(
                "SELECT count(*) FROM pet WHERE n = ANY (?)")) {
            any.setArray(1, connection.createArrayOf("int4", new Integer[] {1, 2, 99}));
            expect(List.of("2"), rows(any.executeQuery(), "count"));
            expect("_int4", any.getParameterMetaData().getParameterTypeName(1));
        }
        try (PreparedStatement none = connection.prepareStatement(
                "SELECT n FROM pet WHERE kind IS NOT DISTINCT FROM ?")) {
            none.setNull(1, Types.VARCHAR);
            expect(List.of(), rows(none.executeQuery(), "n"));
        }
    }

    private static void transactions(Connection connection) throws SQLException {
        connection.setAutoCommit(false);
        try (Statement statement = connection.createStatement()) {
            // Rows come in portions, from a portal that stays open.
            statement.setFetchSize(3);
            expect(10, rows(statement.executeQuery("SELECT n FROM pet ORDER BY n"), "n").size());
            Savepoint before = connection.setSavepoint("before");
            try {
                statement.executeUpdate("INSERT INTO owner (name) VALUES ('Ann')");
                throw new AssertionError("a name twice");
            } catch (SQLException error) {
                expect("23505", error.getSQLState());
            }
            connection.rollback(before);
            expect(4, statement.executeUpdate("DELETE FROM pet WHERE owner_id = 2"));
            connection.rollback();
            statement.addBatch("UPDATE pet SET kind = 'dog' WHERE n = 1");
            statement.addBatch("UPDATE pet SET n = NULL");
            try {
                statement.executeBatch();
                throw new AssertionError("a key without a value");
            } catch (BatchUpdateException error) {
                expect("23502", error.getSQLState());
            }
            connection.rollback();
        }
        connection.setAutoCommit(true);
        connection.setReadOnly(true);
        expect(Connection.TRANSACTION_READ_COMMITTED, connection.getTransactionIsolation());
        connection.setReadOnly(false);
        expect(true, connection.isValid(1));
    }

    private static void results(Connection connection) throws SQLException {
        try (Statement statement = connection.createStatement(ResultSet.TYPE_SCROLL_INSENSITIVE,
                ResultSet.CONCUR_UPDATABLE);
                ResultSet rows = statement.executeQuery(
                    "SELECT id, name AS called FROM owner ORDER BY id")) {
            ResultSetMetaData columns = rows.getMetaData();
            expect(true, columns.isAutoIncrement(1));
            expect("owner", columns.getTableName(2));
            expect("name", ((PGResultSetMetaData) columns).getBaseColumnName(2));
            expect("called", columns.getColumnLabel(2));
            expect(ResultSetMetaData.columnNoNulls, columns.isNullable(2));
            expect(40, columns.getPrecision(2));
        }
        // Rows that are changed through the result find their table's key in the catalog.
        try (Statement statement = connection.createStatement(ResultSet.TYPE_SCROLL_INSENSITIVE,
                ResultSet.CONCUR_UPDATABLE);
                ResultSet rows = statement.executeQuery("SELECT id, name FROM owner ORDER BY id")) {
            expect(true, rows.last());
            rows.updateString("name", "Zoe");
            rows.updateRow();
            expect(List.of("Zoe"), rows(connection.createStatement().executeQuery(
                "SELECT name FROM owner WHERE id = 3"), "name"));
        }
    }

    private static void copy(Connection connection) throws Exception {
        var copies = connection.unwrap(PGConnection.class).getCopyAPI();
        expect(2L, copies.copyIn(
            "COPY owner (name) FROM STDIN (FORMAT csv)", new StringReader("Dan\n\"E,va\"\n")));
        StringWriter written = new StringWriter();
        copies.copyOut("COPY (SELECT name FROM owner WHERE id > 3 ORDER BY id) TO STDOUT", written);
        expect("Dan\nE,va\n", written.toString());
    }

    /** The driver stores a Blob or a Clob as a large object, by the function call protocol. */
    private static void largeObjects(Connection connection) throws SQLException {
        String text = "\u00e9".repeat(100_000);
        connection.setAutoCommit(false);
        connection.createStatement().execute("CREATE TABLE lob (binary_data oid, text_data oid)");
        try (var insert = connection.prepareStatement("INSERT INTO lob VALUES (?, ?)")) {
            insert.setBlob(1, new java.io.ByteArrayInputStream(new byte[] {1, 2, 3, 4}));
            insert.setClob(2, new javax.sql.rowset.serial.SerialClob(text.toCharArray()));
            insert.executeUpdate();
        }
        connection.commit();
        try (ResultSet row = connection.createStatement().executeQuery("TABLE lob")) {
            expect(true, row.next());
            var blob = row.getBlob(1);
            blob.setBytes(2, new byte[] {9});
            blob.truncate(3);
            expect("[1, 9, 3]", java.util.Arrays.toString(blob.getBytes(1, 8)));
            var clob = row.getClob(2);
            expect(text, clob.getSubString(1, (int) clob.length()));
        }
        connection.createStatement().execute(
            "SELECT lo_unlink(binary_data), lo_unlink(text_data) FROM lob");
        connection.setAutoCommit(true);
    }

    /** The named columns of all rows, one text for each row. */
    private static List<String> rows(ResultSet result, String... columns) throws SQLException {
        List<String> rows = new ArrayList<>();
        try (result) {
            while (result.next()) {
                List<String> values = new ArrayList<>();
                for (String column : columns) {
                    values.add(result.getString(column));
                }
                rows.add(String.join(" ", values.stream().map(String::valueOf).toList()));
            }
        }
        return rows;
    }

    private static List<String> sorted(List<String> rows) {
        return rows.stream().sorted().toList();
    }

    private static void expect(Object expected, Object found) {
        if (!expected.equals(found)) {
            throw new AssertionError("expected " + expected + "\n   found " + found);
        }
    }
}
