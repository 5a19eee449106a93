//! A shop with many tenants: its tables, its rows and its operations.

use anyhow::{Result, ensure};

use crate::bench_applications::{
    clients::{Session, Transaction},
    servers::{Placement, Side},
};

/// Each client has tenants of its own, so no client waits for a lock.
const N_CLIENTS_MAX: u64 = 128;
pub const N_TENANTS: u64 = 30 * N_CLIENTS_MAX;
const N_CUSTOMERS: u64 = 10;
const N_PRODUCTS: u64 = 100;

const TENANT_TABLES: [&str; 6] = [
    "customers (tenant int, id int, name text, balance int8, PRIMARY KEY (tenant, id))",
    "orders (tenant int, id int8, customer int, product int REFERENCES products, placed int8,
        PRIMARY KEY (tenant, id), FOREIGN KEY (tenant, customer) REFERENCES customers)",
    "accounts (tenant int, id int, credit int8, PRIMARY KEY (tenant, id))",
    "audit (tenant int, id int, credit int8)",
    "readings (tenant int, id int, value int, note text, PRIMARY KEY (tenant, id))",
    "archive (tenant int, id int, value int, note text, PRIMARY KEY (tenant, id))",
];

const ROUTINES: [&str; 3] = [
    "CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO audit VALUES (NEW.tenant, NEW.id, NEW.credit); RETURN NULL; END $$",
    "CREATE TRIGGER audit AFTER UPDATE ON accounts FOR EACH ROW EXECUTE FUNCTION audit()",
    "CREATE FUNCTION checkout(t int, o int8, c int, p int) RETURNS int LANGUAGE plpgsql AS $$
        DECLARE cost int; BEGIN
        PERFORM FROM customers WHERE tenant = t AND id = c FOR UPDATE;
        SELECT price INTO cost FROM products WHERE id = p;
        INSERT INTO orders VALUES (t, o, c, p, o);
        UPDATE customers SET balance = balance + cost WHERE tenant = t AND id = c;
        RETURN cost; END $$",
];

/// Each operation with its name. The reads come first, so that both servers have equal rows then.
pub const OPERATIONS: [(&str, Transaction); 8] = [
    ("read by key", &read_by_key),
    ("join with a reference table", &join),
    ("top 20 of all tenants", &newest_orders),
    ("insert", &insert),
    ("update by key", &update_by_key),
    ("update with a trigger", &update_with_trigger),
    ("checkout in 6 statements", &checkout),
    ("checkout in a function", &checkout_in_function),
];

pub fn create(side: &Side) -> Result<()> {
    let with = |placement| side.with_clause(Placement::Hash, &format!("shard_by = '{placement}'"));
    let products = "products (id int PRIMARY KEY, name text, price int)";
    side.execute(&[format!("CREATE TABLE {products} {}", with("reference"))])?;
    side.execute(&TENANT_TABLES.map(|it| format!("CREATE TABLE {it} {}", with("hash(tenant)"))))?;
    side.execute(&ROUTINES)?;
    let each = format!("generate_series(1, {N_TENANTS}) t, generate_series(1, {N_CUSTOMERS}) n");
    side.execute(&[
        "CREATE INDEX ON orders (placed)",
        &format!(
            "INSERT INTO products
             SELECT n, 'Product ' || n, n FROM generate_series(1, {N_PRODUCTS}) n"
        ),
        &format!("INSERT INTO customers SELECT t, n, 'Customer ' || n, 0 FROM {each}"),
        &format!("INSERT INTO accounts SELECT t, n, 0 FROM {each}"),
        &format!("INSERT INTO orders SELECT t, n, n, n, n * {N_TENANTS} + t FROM {each}"),
        "VACUUM ANALYZE",
    ])
}

/// Returns a tenant of this session, and one of its customers.
fn customer(session: &mut Session) -> (u64, u64) {
    let tenant =
        session.random(0, N_TENANTS / N_CLIENTS_MAX - 1) * N_CLIENTS_MAX + session.index + 1;
    (tenant, session.random(1, N_CUSTOMERS))
}

/// Returns an unused order ID, and a product.
fn new_order(session: &mut Session) -> (u64, u64) {
    (session.random(1 << 32, 1 << 62), session.random(1, N_PRODUCTS))
}

pub fn read_by_key(session: &mut Session) -> Result<()> {
    let (tenant, id) = customer(session);
    let sql = "SELECT name, balance FROM customers WHERE tenant = $1 AND id = $2";
    session.run_one(sql, &[&tenant, &id]).map(drop)
}

fn join(session: &mut Session) -> Result<()> {
    let (tenant, id) = customer(session);
    let sql = "SELECT c.name, p.name FROM orders o JOIN products p ON p.id = o.product
        JOIN customers c ON c.tenant = o.tenant AND c.id = o.customer
        WHERE o.tenant = $1 AND o.id = $2";
    session.run_one(sql, &[&tenant, &id]).map(drop)
}

fn newest_orders(session: &mut Session) -> Result<()> {
    let before = session.random(2 * N_TENANTS, N_CUSTOMERS * N_TENANTS);
    let sql = "SELECT * FROM orders WHERE placed < $1 ORDER BY placed DESC LIMIT 20";
    let n_rows = session.run(sql, &[&before])?.n_rows();
    ensure!(n_rows == 20, "the top 20 has {n_rows} rows");
    Ok(())
}

fn insert(session: &mut Session) -> Result<()> {
    let ((tenant, customer), (id, product)) = (customer(session), new_order(session));
    let sql = "INSERT INTO orders VALUES ($1, $2, $3, $4, $2)";
    session.run_one(sql, &[&tenant, &id, &customer, &product]).map(drop)
}

pub fn update_by_key(session: &mut Session) -> Result<()> {
    let (tenant, id) = customer(session);
    let sql = "UPDATE customers SET balance = balance + 1 WHERE tenant = $1 AND id = $2";
    session.run_one(sql, &[&tenant, &id]).map(drop)
}

fn update_with_trigger(session: &mut Session) -> Result<()> {
    let (tenant, id) = customer(session);
    let sql = "UPDATE accounts SET credit = credit + 1 WHERE tenant = $1 AND id = $2";
    session.run_one(sql, &[&tenant, &id]).map(drop)
}

pub fn checkout(session: &mut Session) -> Result<()> {
    let ((tenant, customer), (id, product)) = (customer(session), new_order(session));
    session.run("BEGIN", &[])?;
    let lock = "SELECT balance FROM customers WHERE tenant = $1 AND id = $2 FOR UPDATE";
    session.run_one(lock, &[&tenant, &customer])?;
    session.run_one("SELECT price FROM products WHERE id = $1", &[&product])?;
    let insert = "INSERT INTO orders VALUES ($1, $2, $3, $4, $2)";
    session.run_one(insert, &[&tenant, &id, &customer, &product])?;
    let charge = "UPDATE customers SET balance = balance + $3 WHERE tenant = $1 AND id = $2";
    session.run_one(charge, &[&tenant, &customer, &product])?;
    session.run("COMMIT", &[]).map(drop)
}

fn checkout_in_function(session: &mut Session) -> Result<()> {
    let ((tenant, customer), (id, product)) = (customer(session), new_order(session));
    let sql = "SELECT checkout($1, $2, $3, $4)";
    session.run_one(sql, &[&tenant, &id, &customer, &product]).map(drop)
}
