//! Creates the eight TPC-H tables and loads them with COPY.

use std::fmt::Display;

use anyhow::{Context, Result};
use tpchgen::generators::{
    CustomerGenerator, LineItemGenerator, NationGenerator, OrderGenerator, PartGenerator,
    PartSuppGenerator, RegionGenerator, SupplierGenerator,
};

use crate::client::Client;

/// Table names and columns. Referenced tables come first.
const TABLES: [(&str, &str); 8] = [
    ("region", "r_regionkey int PRIMARY KEY, r_name char(25) NOT NULL, r_comment varchar(152)"),
    (
        "nation",
        "n_nationkey int PRIMARY KEY, n_name char(25) NOT NULL, n_regionkey int NOT NULL, \
            n_comment varchar(152)",
    ),
    (
        "part",
        "p_partkey int PRIMARY KEY, p_name varchar(55) NOT NULL, p_mfgr char(25) NOT NULL, \
            p_brand char(10) NOT NULL, p_type varchar(25) NOT NULL, p_size int NOT NULL, \
            p_container char(10) NOT NULL, p_retailprice decimal(15,2) NOT NULL, \
            p_comment varchar(23) NOT NULL",
    ),
    (
        "supplier",
        "s_suppkey int PRIMARY KEY, s_name char(25) NOT NULL, s_address varchar(40) NOT NULL, \
            s_nationkey int NOT NULL, s_phone char(15) NOT NULL, s_acctbal decimal(15,2) NOT NULL, \
            s_comment varchar(101) NOT NULL",
    ),
    (
        "partsupp",
        "ps_partkey int NOT NULL, ps_suppkey int NOT NULL, ps_availqty int NOT NULL, \
            ps_supplycost decimal(15,2) NOT NULL, ps_comment varchar(199) NOT NULL, \
            PRIMARY KEY (ps_partkey, ps_suppkey)",
    ),
    (
        "customer",
        "c_custkey int PRIMARY KEY, c_name varchar(25) NOT NULL, c_address varchar(40) NOT NULL, \
            c_nationkey int NOT NULL, c_phone char(15) NOT NULL, c_acctbal decimal(15,2) NOT NULL, \
            c_mktsegment char(10) NOT NULL, c_comment varchar(117) NOT NULL",
    ),
    (
        "orders",
        "o_orderkey int PRIMARY KEY, o_custkey int NOT NULL, o_orderstatus char(1) NOT NULL, \
            o_totalprice decimal(15,2) NOT NULL, o_orderdate date NOT NULL, \
            o_orderpriority char(15) NOT NULL, o_clerk char(15) NOT NULL, o_shippriority int NOT NULL, \
            o_comment varchar(79) NOT NULL",
    ),
    (
        "lineitem",
        "l_orderkey int NOT NULL, l_partkey int NOT NULL, l_suppkey int NOT NULL, \
            l_linenumber int NOT NULL, l_quantity decimal(15,2) NOT NULL, \
            l_extendedprice decimal(15,2) NOT NULL, l_discount decimal(15,2) NOT NULL, \
            l_tax decimal(15,2) NOT NULL, l_returnflag char(1) NOT NULL, l_linestatus char(1) NOT NULL, \
            l_shipdate date NOT NULL, l_commitdate date NOT NULL, l_receiptdate date NOT NULL, \
            l_shipinstruct char(25) NOT NULL, l_shipmode char(10) NOT NULL, \
            l_comment varchar(44) NOT NULL, PRIMARY KEY (l_orderkey, l_linenumber)",
    ),
];

/// Foreign keys that no primary key begins with.
const FOREIGN_KEYS: [&str; 7] = [
    "nation (n_regionkey)",
    "supplier (s_nationkey)",
    "partsupp (ps_suppkey)",
    "customer (c_nationkey)",
    "orders (o_custkey)",
    "lineitem (l_partkey, l_suppkey)",
    "lineitem (l_suppkey)",
];

/// Creates and fills the tables. `placement` returns each table's storage parameters, if any.
pub fn load(
    client: &mut Client,
    scale: f64,
    placement: impl Fn(&str) -> Option<&'static str>,
) -> Result<()> {
    for (table, columns) in TABLES {
        let placement = placement(table).map_or(String::new(), |it| format!(" WITH ({it})"));
        client.simple(&format!("CREATE TABLE {table} ({columns}){placement}"))?;
        fill(client, table, scale).with_context(|| table.to_owned())?;
    }
    Ok(())
}

/// Prepares the tables for PostgreSQL's planner. Without the indexes, correlated queries take
/// minutes.
pub fn index(client: &mut Client) -> Result<()> {
    for key in FOREIGN_KEYS {
        client.simple(&format!("CREATE INDEX ON {key}"))?;
    }
    client.simple("VACUUM ANALYZE")?;
    Ok(())
}

fn fill(client: &mut Client, table: &str, scale: f64) -> Result<u64> {
    match table {
        "region" => copy(client, table, RegionGenerator::new(scale, 1, 1).iter()),
        "nation" => copy(client, table, NationGenerator::new(scale, 1, 1).iter()),
        "part" => copy(client, table, PartGenerator::new(scale, 1, 1).iter()),
        "supplier" => copy(client, table, SupplierGenerator::new(scale, 1, 1).iter()),
        "partsupp" => copy(client, table, PartSuppGenerator::new(scale, 1, 1).iter()),
        "customer" => copy(client, table, CustomerGenerator::new(scale, 1, 1).iter()),
        "orders" => copy(client, table, OrderGenerator::new(scale, 1, 1).iter()),
        "lineitem" => copy(client, table, LineItemGenerator::new(scale, 1, 1).iter()),
        _ => anyhow::bail!("there is no generator of {table}"),
    }
}

/// The generator ends each field with a bar; COPY separates them by it.
fn copy(client: &mut Client, table: &str, rows: impl Iterator<Item = impl Display>) -> Result<u64> {
    let lines = rows.map(|row| {
        let mut line = row.to_string();
        line.pop();
        line
    });
    Ok(client.copy_lines(&format!("COPY {table} FROM STDIN (DELIMITER '|')"), lines)?)
}
