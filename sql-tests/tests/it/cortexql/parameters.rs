//! Tests parameters in every position that takes a value. Like a driver, the client asks for their
//! types and then sends binary values.

use anyhow::{Context, Result, ensure};
use bytes::{BufMut, BytesMut};
use cortex_sql_tests::{
    CortexServer,
    client::{Parameter, Target},
};
use tokio_postgres::{
    NoTls,
    types::{IsNull, ToSql, Type, to_sql_checked},
};

/// A statement with its parameter and result types.
type Typed = (&'static str, &'static [Type], &'static [(&'static str, Type)]);

const TYPES: &[Typed] = &[
    ("GET $1", &[Type::TEXT], &[("value", Type::TEXT)]),
    ("MGET $1 $2", &[Type::TEXT, Type::TEXT], &[("key", Type::TEXT), ("value", Type::TEXT)]),
    ("EXISTS $1", &[Type::TEXT], &[("exists", Type::BOOL)]),
    ("TTL $1", &[Type::TEXT], &[("ttl", Type::INTERVAL)]),
    ("EXPIRE $1 $2", &[Type::TEXT, Type::INTERVAL], &[]),
    ("INCR $1 BY $2", &[Type::TEXT, Type::INT8], &[("value", Type::INT8)]),
    ("DELETE $1", &[Type::TEXT], &[]),
    ("DELETE PREFIX $1 | WHERE key < $2", &[Type::TEXT, Type::TEXT], &[]),
    ("DELETE RANGE $1 $2", &[Type::TEXT, Type::TEXT], &[]),
    ("PUT $1 $2 TTL $3", &[Type::TEXT, Type::TEXT, Type::INTERVAL], &[]),
    ("PUT $1 JSON $2 IF VALUE JSON $3", &[Type::TEXT, Type::JSONB, Type::JSONB], &[]),
    ("PUT $1 BYTES $2 IF VALUE TEXT $3", &[Type::TEXT, Type::BYTEA, Type::TEXT], &[]),
    ("PUT $1 $2::int", &[Type::TEXT, Type::INT4], &[]),
    ("PUT $1 $2::bytea", &[Type::TEXT, Type::BYTEA], &[]),
    (
        "SCAN PREFIX $1 | LIMIT $2 OFFSET $3",
        &[Type::TEXT, Type::INT8, Type::INT8],
        &[("key", Type::TEXT), ("value", Type::JSONB), ("raw", Type::BYTEA)],
    ),
    (
        "SCAN RANGE $1 $2 | WHERE JSON(\"$.age\") > $3::int8 AND JSON(\"$.name\") != $4 | PROJECT JSON(\"$.name\") AS n",
        &[Type::TEXT, Type::TEXT, Type::INT8, Type::TEXT],
        &[("n", Type::TEXT)],
    ),
    (
        "SCAN ALL | WHERE JSON(\"$.a\") BETWEEN $1::float8 AND $2::numeric OR JSON(\"$.b\") IN ($3::bool, $4) OR key LIKE $5 OR raw = $6 OR expires_at < $7 | AGGREGATE COUNT(), SUM(JSON(\"$.a\"))",
        &[
            Type::FLOAT8,
            Type::NUMERIC,
            Type::BOOL,
            Type::TEXT,
            Type::TEXT,
            Type::BYTEA,
            Type::TIMESTAMPTZ,
        ],
        &[("count", Type::INT8), ("sum", Type::NUMERIC)],
    ),
];

/// jsonb in binary: its version, and text.
#[derive(Debug)]
struct Document(String);

impl ToSql for Document {
    fn to_sql(
        &self,
        _: &Type,
        out: &mut BytesMut,
    ) -> std::result::Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        out.put_u8(1);
        out.put_slice(self.0.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(ty: &Type) -> bool {
        *ty == Type::JSONB
    }

    to_sql_checked!();
}

async fn connect(target: &Target) -> Result<tokio_postgres::Client> {
    let config = format!("host={} port={} user={}", target.host, target.port, target.user);
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

#[tokio::test]
async fn parameters_and_columns_have_the_types_that_they_stand_for() -> Result<()> {
    let server = CortexServer::start(4)?;
    let client = connect(&server.target).await?;
    for (text, parameters, columns) in TYPES {
        let statement = client.prepare(text).await.with_context(|| (*text).to_owned())?;
        ensure!(statement.params() == *parameters, "{text}: {:?}", statement.params());
        let found = statement.columns().iter().map(|it| (it.name(), it.type_().clone()));
        ensure!(found.clone().eq(columns.iter().cloned()), "{text}: {:?}", statement.columns());
    }
    Ok(())
}

#[tokio::test]
async fn a_driver_writes_and_reads_by_parameters() -> Result<()> {
    let server = CortexServer::start(4)?;
    let client = connect(&server.target).await?;
    let put = client.prepare("PUT $1 JSON $2").await?;
    for age in 1..=20_i64 {
        let document = Document(format!(r#"{{"name": "name {age}", "age": {age}}}"#));
        let key = format!("user:{age:02}");
        ensure!(client.execute(&put, &[&key, &document]).await? == 1);
    }
    let older = "SCAN PREFIX $1 | WHERE JSON(\"$.age\") > $2::int8 | PROJECT key | LIMIT $3";
    let rows = client.query(older, &[&"user:", &15_i64, &3_i64]).await?;
    let keys: Vec<&str> = rows.iter().map(|row| row.get(0)).collect();
    ensure!(keys == ["user:16", "user:17", "user:18"], "{keys:?}");
    let named = "SCAN ALL | WHERE JSON(\"$.name\") IN ($1, $2) | AGGREGATE COUNT()";
    let row = client.query_one(named, &[&"name 3", &"15"]).await?;
    ensure!(row.get::<_, i64>(0) == 1);
    // Types declared by the client work too.
    let typed: &[(&(dyn ToSql + Sync), Type)] = &[(&15_i32, Type::INT4)];
    let rows = client.query_typed("SCAN ALL | WHERE JSON(\"$.age\") > $1", typed).await?;
    ensure!(rows.len() == 5, "{} rows", rows.len());
    let typed: &[(&(dyn ToSql + Sync), Type)] =
        &[(&b"\x00\xff".as_slice(), Type::BYTEA), (&7_i64, Type::INT8)];
    ensure!(client.execute_typed("PUT $1 $2", typed).await? == 1);
    ensure!(client.query_one("GET X'00ff'", &[]).await?.get::<_, &str>(0) == "7");
    ensure!(client.execute("PUT $1 $2 IF ABSENT", &[&"user:01", &"new"]).await? == 0);
    let sum = client.query_one("INCR $1 BY $2", &[&"visits", &5_i64]).await?;
    ensure!(sum.get::<_, i64>("value") == 5);
    client.batch_execute("VCREATE docs DIM 3 METRIC l2").await?;
    Ok(())
}

/// Covers text-only drivers: node-postgres and PHP's PDO declare no types.
#[test]
fn parameters_without_a_type_are_text() -> Result<()> {
    let server = CortexServer::start(4)?;
    let mut client = server.connect()?;
    let mut run = |text: &str, values: &[&str]| {
        let values: Vec<Parameter> = values.iter().map(|one| Parameter::text(Some(one))).collect();
        client.extended_with(text, &values, false).with_context(|| text.to_owned())
    };
    run("VCREATE docs DIM 3 METRIC l2", &[])?;
    for (id, vector) in [("a", "[1,2,3]"), ("b", "[3,2,1]")] {
        let reply = run("VPUT docs $1 VECTOR($2) META $3", &[id, vector, r#"{"n": 5}"#])?;
        ensure!(reply.tag == "VPUT 1", "{}", reply.tag);
    }
    let search = "VSEARCH docs VECTOR($1) TOPK $2 FILTER META.n = $3::int | PROJECT id, distance";
    let found = run(search, &["[1,2,3]", "1", "5"])?.text();
    ensure!(found == [[Some("a".to_owned()), Some("0".to_owned())]], "{found:?}");
    run("PUT $1 $2 TTL $3", &["a", "5", "1 hour"])?;
    run("PUT $1 JSON $2", &["b", "5"])?;
    for (text, value, n_rows) in [
        ("SCAN ALL | WHERE value = $1", "5", 1),
        ("SCAN ALL | WHERE value = $1::int8", "5", 1),
        ("SCAN ALL | WHERE value = $1 | PROJECT key", "6", 0),
        ("SCAN ALL | WHERE key <= $1", "b", 2),
        ("SCAN ALL | LIMIT $1", "1", 1),
    ] {
        let reply = run(text, &[value])?;
        ensure!(reply.n_rows() == n_rows, "{text}: {}", reply.tag);
    }
    Ok(())
}
