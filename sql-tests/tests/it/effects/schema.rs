//! The tables, rows and functions that all cases share.
//!
//! A function that takes an ID reads and writes only the rows with that ID, and so does a row
//! trigger. A statement that uses only such functions has the same outcome in every row order.
//!
//! Calls are logged as notices of the form `ID|call|state`, with ID 0 for calls that belong to no
//! row. The state may depend on other rows.

/// Tables that statements write. They have the same columns, and `tail` can reference `head`.
pub const TARGETS: [&str; 3] = ["solo", "head", "tail"];

/// Tables with their initial rows. Only functions write `side`, and only cascades write `leaf`.
pub const ROWS: [(&str, &[&str]); 6] = [
    ("solo", &["1,1,10,1", "2,1,21,NULL", "3,2,32,3", "4,2,43,4", "5,1,54,NULL"]),
    ("head", &["1,1,11,2", "2,1,22,5", "3,1,33,NULL", "4,1,44,0", "5,1,55,7", "6,1,66,1"]),
    ("tail", &["1,1,12,NULL", "2,1,23,6", "3,NULL,34,2", "5,1,45,3"]),
    ("leaf", &["1,1,1,1", "1,1,1,1", "3,1,2,2"]),
    ("side", &["1,1,5,1", "2,1,6,2", "4,1,7,NULL", "5,1,8,3", "7,1,9,4"]),
    ("log", &["1,1", "2,2"]),
];

/// The role to which policies apply.
pub const ROLE: &str = "effects_user";

#[derive(Clone, Copy, PartialEq)]
pub enum Layout {
    Home,
    Hash,
    /// PostgreSQL with another heap order and other planner settings in each case.
    Shuffled,
}

/// Name, parameters, volatility and body of functions that return an integer. `#` stands for a
/// table. A body that starts with BEGIN is PL/pgSQL.
const FUNCTIONS: [(&str, &str, &str, &str); 16] = [
    ("note", "int, text, int", "", "BEGIN RAISE NOTICE '%|%(%)', $1, $2, $3; RETURN $3; END"),
    ("put", "int, int", "", "INSERT INTO log VALUES ($1, $2) RETURNING n"),
    ("logged", "int", "", "SELECT count(*)::int FROM log WHERE id = $1"),
    ("log_size", "", "", "SELECT count(*)::int FROM log"),
    ("stable_log_size", "", " STABLE", "BEGIN RETURN (SELECT count(*) FROM log); END"),
    ("wipe", "", "", "BEGIN TRUNCATE log; RETURN 1; END"),
    ("deny", "bool", " STABLE", "BEGIN IF $1 THEN RAISE 'denied'; END IF; RETURN 1; END"),
    (
        "try_put",
        "int, int",
        "",
        "BEGIN PERFORM put($1, $2); RETURN 6 / ($2 % 2); \
         EXCEPTION WHEN division_by_zero THEN RETURN 0; END",
    ),
    ("bump_#", "int", "", "UPDATE # SET n = n + 1 WHERE id = $1 RETURNING n"),
    ("erase_#", "int", "", "BEGIN DELETE FROM # WHERE id = $1; RETURN found::int; END"),
    (
        "save_#",
        "int",
        "",
        "INSERT INTO # VALUES ($1, 1, 2, 3) ON CONFLICT (id) DO UPDATE SET n = #.n + 2 RETURNING n",
    ),
    ("peek_#", "int", "", "SELECT n FROM # WHERE id = $1"),
    ("stable_peek_#", "int", " STABLE", "BEGIN RETURN (SELECT n FROM # WHERE id = $1); END"),
    ("total_#", "", "", "BEGIN RETURN (SELECT coalesce(sum(n), 0) FROM #); END"),
    ("stable_total_#", "", " STABLE", "SELECT coalesce(sum(n), 0)::int FROM #"),
    // Shards run this function in checks and indexes.
    (
        "residue",
        "n int",
        " IMMUTABLE",
        "BEGIN FOR i IN 1..2 LOOP n := n % (13 - i); END LOOP; RETURN n; END",
    ),
];

/// Returns the name and the CREATE statement of each object. An object uses only earlier objects.
pub fn objects(layout: Layout) -> Vec<(String, String)> {
    let placement = if layout == Layout::Hash { " WITH (shard_by = 'hash(id)')" } else { "" };
    let keyed = "id int PRIMARY KEY, k int, n int NOT NULL, m int";
    let head = format!("{keyed}, g int GENERATED ALWAYS AS (-n) STORED, UNIQUE (id, k)");
    let tables = [
        ("solo", keyed),
        ("head", head.as_str()),
        ("tail", keyed),
        ("leaf", "id int, k int, n int, m int"),
        ("side", keyed),
        ("log", "id int, n int"),
        ("vacant", keyed),
    ];
    let mut objects = vec![("q".to_owned(), "CREATE SEQUENCE q".to_owned())];
    for (name, columns) in tables {
        objects.push((name.to_owned(), format!("CREATE TABLE {name} ({columns}){placement}")));
    }
    for (name, parameters, volatility, body) in FUNCTIONS {
        let language = if body.starts_with("BEGIN") { "plpgsql" } else { "sql" };
        let sql = format!(
            "CREATE FUNCTION {name}({parameters}) RETURNS int{volatility} LANGUAGE {language} \
             AS $$ {body} $$"
        );
        let n_copies = if name.contains('#') { usize::MAX } else { 1 };
        for table in TARGETS.into_iter().chain(["side"]).take(n_copies) {
            objects.push((name.replace('#', table), sql.replace('#', table)));
        }
    }
    objects
}

pub fn insert(table: &str, rows: &[&str]) -> String {
    format!("INSERT INTO {table} VALUES ({})", rows.join("), ("))
}

pub fn grants(schema: &str) -> String {
    format!(
        "GRANT USAGE ON SCHEMA {schema} TO PUBLIC; \
         GRANT ALL ON ALL TABLES IN SCHEMA {schema} TO PUBLIC; \
         GRANT ALL ON ALL SEQUENCES IN SCHEMA {schema} TO PUBLIC"
    )
}
