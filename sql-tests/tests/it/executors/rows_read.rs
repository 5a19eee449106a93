//! The rows that everyday statements read must not grow with the size of their tables.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::Client;

use crate::embedded::Database;

const SMALL_USERS: usize = 600;

/// Every user has three orders, so these statements return the same rows at both sizes.
const QUERIES: [&str; 21] = [
    "SELECT * FROM users WHERE id > 100 ORDER BY id LIMIT 20",
    "SELECT * FROM users WHERE id BETWEEN 100 AND 120",
    "SELECT * FROM users WHERE email = 'user7'",
    "SELECT * FROM users WHERE lower(email) = 'user7'",
    "SELECT * FROM users WHERE email = 'user7' OR id = 9",
    "SELECT * FROM users WHERE id = ANY (ARRAY[1, 2, 3]) LIMIT 5",
    "SELECT id FROM users WHERE email LIKE 'user7x%'",
    "SELECT * FROM orders ORDER BY created DESC LIMIT 20",
    "SELECT * FROM orders WHERE status = 'paid' ORDER BY created DESC LIMIT 20",
    "SELECT * FROM orders WHERE status = 'open' ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED",
    "SELECT * FROM orders WHERE (created, id) < (900, 900) ORDER BY created DESC, id DESC LIMIT 20",
    "SELECT * FROM orders WHERE created <= 30",
    "SELECT min(created), max(created) FROM orders",
    "SELECT count(*) FROM orders WHERE user_id = 7",
    "SELECT * FROM orders o JOIN users u ON u.id = o.user_id WHERE u.email = 'user7'",
    "SELECT * FROM orders o JOIN users u ON u.id = o.user_id ORDER BY o.created DESC LIMIT 20",
    "SELECT * FROM users u LEFT JOIN orders o ON o.user_id = u.id WHERE u.id IN (1, 2)",
    "SELECT id FROM users u WHERE id IN (1, 2) AND EXISTS (SELECT FROM orders WHERE user_id = u.id)",
    "SELECT (SELECT count(*) FROM orders WHERE user_id = u.id) FROM users u WHERE id IN (1, 2)",
    "SELECT * FROM users u, LATERAL (SELECT * FROM orders WHERE user_id = u.id \
     ORDER BY id DESC LIMIT 2) o WHERE u.id IN (1, 2)",
    "SELECT * FROM user_orders WHERE email = 'user7'",
];

fn create(client: &mut Client, n_users: usize, is_hashed: bool) -> Result<()> {
    let by =
        |key| if is_hashed { format!("WITH (shard_by = 'hash({key})')") } else { String::new() };
    let statements = [
        "DROP TABLE IF EXISTS users, orders CASCADE".to_owned(),
        format!("CREATE TABLE users (id bigint PRIMARY KEY, email varchar(40)) {}", by("id")),
        format!(
            "CREATE TABLE orders (user_id bigint, id int, status text, created int NOT NULL, \
             PRIMARY KEY (user_id, id)) {}",
            by("user_id")
        ),
        format!("INSERT INTO users SELECT i, 'user' || i FROM generate_series(1, {n_users}) i"),
        format!(
            "INSERT INTO orders SELECT (i + 2) / 3, i, CASE i % 4 WHEN 0 THEN 'open' ELSE 'paid' END, \
             i FROM generate_series(1, 3 * {n_users}) i"
        ),
        "CREATE INDEX ON users (email); CREATE INDEX ON users (lower(email)); \
         CREATE INDEX ON orders (created, id); CREATE INDEX ON orders (status, created); \
         CREATE INDEX ON orders (id) WHERE status = 'open'; \
         CREATE VIEW user_orders AS SELECT email, o.* FROM users u JOIN orders o ON user_id = u.id"
            .to_owned(),
    ];
    statements.iter().try_for_each(|sql| client.simple(sql).map(drop).with_context(|| sql.clone()))
}

/// Returns the rows that the scans of a query read from shards.
fn rows_read(client: &mut Client, sql: &str) -> Result<usize> {
    let lines = client.simple(&format!("EXPLAIN (ANALYZE, TIMING OFF) {sql}"))?.text();
    let lines: Vec<String> = lines.into_iter().flatten().flatten().collect();
    ensure!(lines[0].starts_with("RowExecutor"), "{sql}\n{}", lines.join("\n"));
    let count = |line: &String| -> Result<usize> {
        let (_, count) = line.rsplit_once("rows=").with_context(|| line.clone())?;
        Ok(count.trim_end_matches(')').parse()?)
    };
    lines.iter().filter(|line| line.contains("route=")).map(count).sum()
}

#[test]
fn rows_read_do_not_grow_with_ten_times_the_rows() -> Result<()> {
    let database = Database::start(4)?;
    let mut client = database.connect()?;
    for is_hashed in [false, true] {
        create(&mut client, SMALL_USERS, is_hashed)?;
        let small = QUERIES.iter().map(|sql| rows_read(&mut client, sql));
        let small = small.collect::<Result<Vec<_>>>()?;
        create(&mut client, 10 * SMALL_USERS, is_hashed)?;
        for (sql, small) in QUERIES.iter().zip(small) {
            let large = rows_read(&mut client, sql)?;
            // The latest rows lie on other shards, so a merge may need one more page.
            let slack = if is_hashed && sql.contains("LIMIT 20") { 40 } else { 0 };
            ensure!(large <= small + slack && large < 150, "{small}, then {large} rows: {sql}");
        }
        client.simple("ANALYZE")?;
        for sql in QUERIES {
            let n_read = rows_read(&mut client, sql)?;
            ensure!(n_read < 150, "{n_read} rows with statistics: {sql}");
        }
    }
    Ok(())
}
