//! An order entry application with the five transaction types and the mix of TPC-C.
//!
//! This is not the TPC-C benchmark: keys are uniform, clients do not pause, and a transaction stays
//! in one warehouse. This file has the schema, the initial rows and the consistency check.

mod transactions;

use anyhow::{Result, ensure};

use super::{
    clients::integer,
    servers::{Placement, Side},
};

/// Districts of a warehouse.
const DISTRICTS: u64 = 10;
/// Customers of a district who share a last name.
const CUSTOMERS_PER_NAME: u64 = 3;

/// Name and columns of the tables that are sharded by warehouse. `w`, `d`, `c` and `o` are the IDs
/// of a warehouse, a district, a customer and an order.
const TABLES: [(&str, &str); 8] = [
    ("warehouses", "w int, name text, tax numeric(4, 4), revenue numeric(14, 2), PRIMARY KEY (w)"),
    (
        "districts",
        "w int, d int, name text, tax numeric(4, 4), revenue numeric(14, 2), next_order int, \
         PRIMARY KEY (w, d)",
    ),
    (
        "customers",
        "w int, d int, c int, first_name varchar(16), last_name varchar(16), \
         discount numeric(4, 4), balance numeric(14, 2), n_payments int, n_deliveries int, \
         notes varchar(500), PRIMARY KEY (w, d, c)",
    ),
    ("payments", "w int NOT NULL, d int, c int, amount numeric(6, 2), paid_at timestamp"),
    (
        "orders",
        "w int, d int, o int, c int, created_at timestamp, carrier int, n_lines int, \
         PRIMARY KEY (w, d, o)",
    ),
    ("open_orders", "w int, d int, o int, PRIMARY KEY (w, d, o)"),
    (
        "order_lines",
        "w int, d int, o int, n int, item int, quantity int, amount numeric(8, 2), \
         delivered_at timestamp, label char(24), PRIMARY KEY (w, d, o, n)",
    ),
    (
        "stock",
        "w int, item int, quantity int, n_sold int, label char(24), notes varchar(300), \
         PRIMARY KEY (w, item)",
    ),
];

/// Each query counts the violations of one invariant.
const VIOLATIONS: [&str; 3] = [
    "SELECT count(*) FROM warehouses x \
     WHERE revenue <> (SELECT sum(revenue) FROM districts WHERE w = x.w)",
    "SELECT count(*) FROM districts x \
     WHERE next_order <> (SELECT max(o) + 1 FROM orders WHERE w = x.w AND d = x.d)",
    "SELECT abs((SELECT count(*) FROM open_orders) \
     - (SELECT count(*) FROM orders WHERE carrier IS NULL))",
];

pub struct OrderEntry {
    pub n_warehouses: u64,
    /// Customers of each district. Every customer starts with one order.
    pub n_customers: u64,
    pub n_items: u64,
}

impl OrderEntry {
    pub fn load(&self, side: &Side, placement: Placement) -> Result<()> {
        let names = TABLES.map(|(name, _)| name).join(", ");
        let reference = side.with_clause(placement, "shard_by = 'reference'");
        let mut statements = vec![
            format!("DROP TABLE IF EXISTS items, {names}"),
            format!(
                "CREATE TABLE items (item int PRIMARY KEY, name text, price numeric(5, 2)) \
                 {reference}"
            ),
        ];
        for (name, columns) in TABLES {
            let colocation =
                if name == "warehouses" { "" } else { ", colocate_with = 'warehouses'" };
            let with = side.with_clause(placement, &format!("shard_by = 'hash(w)'{colocation}"));
            statements.push(format!("CREATE TABLE {name} ({columns}) {with}"));
        }
        statements.extend(self.inserts());
        side.execute(&statements)?;
        side.execute(&[
            "CREATE INDEX ON customers (w, d, last_name, first_name)",
            "CREATE INDEX ON orders (w, d, c, o)",
            &format!("VACUUM ANALYZE items, {names}"),
        ])
    }

    fn n_names(&self) -> u64 {
        self.n_customers.div_ceil(CUSTOMERS_PER_NAME)
    }

    fn inserts(&self) -> [String; 8] {
        let OrderEntry { n_warehouses, n_customers, n_items } = *self;
        let (n_names, n_delivered) = (self.n_names(), n_customers * 7 / 10);
        let warehouses = format!("generate_series(1, {n_warehouses}) w");
        let districts = format!("{warehouses}, generate_series(1, {DISTRICTS}) d");
        let customers = format!("{districts}, generate_series(1, {n_customers}) c");
        let (items, date) = (format!("generate_series(1, {n_items}) i"), "timestamp '2026-01-01'");
        // Sorted, so that PostgreSQL's heap has the order of the keys, as after a normal load.
        [
            format!("INSERT INTO items SELECT i, 'item ' || i, 1 + i % 99 FROM {items}"),
            format!("INSERT INTO warehouses SELECT w, 'site ' || w, 0.07, 0 FROM {warehouses}"),
            format!(
                "INSERT INTO districts SELECT w, d, 'district ' || d, 0.03, 0, {n_customers} + 1 \
                 FROM {districts}"
            ),
            format!(
                "INSERT INTO customers SELECT w, d, c, left(md5(c::text), 12), \
                 'name' || c % {n_names}, 0.05, 0, 0, 0, repeat(md5((c + d)::text), 12) \
                 FROM {customers} ORDER BY w, d, c"
            ),
            format!(
                "INSERT INTO orders SELECT w, d, c, c, {date}, \
                 CASE WHEN c <= {n_delivered} THEN 1 + c % 10 END, 10 \
                 FROM {customers} ORDER BY w, d, c"
            ),
            "INSERT INTO open_orders SELECT w, d, o FROM orders WHERE carrier IS NULL \
             ORDER BY w, d, o"
                .to_owned(),
            format!(
                "INSERT INTO order_lines SELECT w, d, c, n, \
                 1 + (c::bigint * 7919 + n * 613 + d * 31) % {n_items}, 5, 25, \
                 CASE WHEN c <= {n_delivered} THEN {date} END, left(md5((c + n)::text), 24) \
                 FROM {customers}, generate_series(1, 10) n ORDER BY w, d, c, n"
            ),
            format!(
                "INSERT INTO stock SELECT w, i, 10 + i % 91, 0, left(md5(i::text), 24), \
                 repeat(md5((i + w)::text), 8) FROM {warehouses}, {items} ORDER BY w, i"
            ),
        ]
    }

    /// Fails if the transactions have left the tables inconsistent.
    pub fn check(&self, side: &Side) -> Result<()> {
        let mut client = side.connect()?;
        for sql in VIOLATIONS {
            let n_violations = integer(&client.simple(sql)?, 0)?;
            ensure!(n_violations == 0, "{}: {n_violations} violations: {sql}", side.name);
        }
        Ok(())
    }
}
