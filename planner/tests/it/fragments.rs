//! Tests that distributed plans over 1, 3 and 4 shards return the same rows as one in-memory table.

use cortex_functions::registry::resolve_operator;
use cortex_shard_api::{
    Datum, ScalarExpr, SqlType, TypeMod,
    value::{ArrayValue, Numeric},
    vector::VectorMetric,
};
use datafusion::arrow::util::pretty::pretty_format_batches;

use crate::{
    cluster::{Cluster, TableBuilder, Tables},
    statement::Scope,
};

/// orders and items (hashed by tenant, co-located), kinds (reference), events (range), notes (home), prices
/// (hashed, with values that are equal and look different).
pub fn tables(n_shards: u32) -> Tables {
    use SqlType::{Int4, Int8, Text};
    let orders = TableBuilder::new(
        20,
        "orders",
        &[
            ("tenant", Int4, true),
            ("id", Int4, true),
            ("kind", Text, false),
            ("amount", Int8, false),
        ],
        &[0, 1],
    )
    .hash(&[0], 900, n_shards)
    .index("orders_kind", &[(2, false)], false)
    .index("orders_amount", &[(3, true)], false)
    .build();
    let items = TableBuilder::new(
        21,
        "items",
        &[
            ("i_tenant", Int4, true),
            ("i_order", Int4, true),
            ("line", Int4, true),
            ("sku", Text, true),
        ],
        &[0, 1, 2],
    )
    .hash(&[0], 900, n_shards)
    .build();
    let kinds = TableBuilder::new(22, "kinds", &[("k", Text, true), ("title", Text, false)], &[0])
        .reference(n_shards)
        .build();
    let events =
        TableBuilder::new(23, "events", &[("at", Int4, true), ("what", Text, false)], &[0])
            .range(0, &[100, 200, 300], n_shards)
            .build();
    let notes =
        TableBuilder::new(24, "notes", &[("n", Int4, true), ("body", Text, false)], &[0]).build();
    let prices = TableBuilder::new(
        25,
        "prices",
        &[("p", Int4, true), ("price", SqlType::Numeric, false), ("code", SqlType::Bpchar, false)],
        &[0],
    )
    .hash(&[0], 901, n_shards)
    .index("prices_price", &[(1, false)], false)
    .index("prices_code", &[(2, false)], false)
    .build();
    let text = |value: String| Datum::Text(value.into());
    let price_rows = (0..60).map(|p| {
        let price = format!("{}.{}", p % 4, ["5", "50", "500", "0"][p % 3]);
        let price = Numeric::parse(&price).expect("a number");
        let code = text(format!("{:5}", ["a", "b", "c"][p % 3]));
        vec![Datum::Int4(p as i32), Datum::Numeric(price), code]
    });
    let price_rows = price_rows.collect();
    let deleted = ScalarExpr::Not(Box::new(ScalarExpr::Column {
        position: 3,
        ty: TypeMod::plain(SqlType::Bool),
    }));
    let points = TableBuilder::new(
        26,
        "points",
        &[
            ("p_tenant", Int4, true),
            ("p_id", Int4, true),
            ("tag", Text, false),
            ("deleted", SqlType::Bool, true),
            ("e", SqlType::Vector, false),
        ],
        &[0, 1],
    )
    .hash(&[0], 900, n_shards)
    .refers(0, 24)
    .vector_index("points_l2", (4, 3), VectorMetric::L2, None)
    .vector_index("points_cosine", (4, 3), VectorMetric::Cosine, None)
    .vector_index("points_ip", (4, 3), VectorMetric::InnerProduct, Some(deleted))
    .build();
    let point_rows = (0..200).map(|number: i32| {
        // Some are NULL, and some are there twice.
        let place = (number / 2) as f32;
        let vector = Datum::Vector([place.sin(), place.cos() * 2.0, place % 7.0].into());
        vec![
            Datum::Int4(number % 9),
            Datum::Int4(number),
            text(format!("t{}", number % 5)),
            Datum::Bool(number % 4 == 0),
            if number % 10 == 3 { Datum::Null } else { vector },
        ]
    });
    let point_rows = point_rows.collect();
    let people = TableBuilder::new(
        27,
        "people",
        &[
            ("person", Int4, true),
            ("email", SqlType::Varchar, false),
            ("body", SqlType::Jsonb, false),
            ("age", Int4, false),
        ],
        &[0],
    )
    .hash(&[0], 902, n_shards)
    .expression_index("people_email", lower_email(), None)
    .expression_index("people_body", body_email(), None)
    .expression_index("people_grown", lower_email(), Some(grown()))
    .build();
    let person_rows = (0..60).map(|person: i32| {
        let email = if person % 9 == 0 { Datum::Null } else { text(format!("P{person}@x")) };
        let body = Datum::Jsonb(format!("{{\"email\": \"p{}@x\"}}", person % 20).into());
        vec![Datum::Int4(person), email, body, Datum::Int4(person % 40)]
    });
    let person_rows = person_rows.collect();
    let mut order_rows = vec![];
    let mut item_rows = vec![];
    for number in 0..400_i32 {
        let (tenant, id) = (number % 23, number / 23);
        let kind = if number % 11 == 0 { Datum::Null } else { text(format!("k{}", number % 7)) };
        let amount = i64::from(number * 37 % 101);
        order_rows.push(vec![Datum::Int4(tenant), Datum::Int4(id), kind, Datum::Int8(amount)]);
        for line in 0..number % 3 {
            let sku = text(format!("s{}", number * 13 % 17));
            let row = vec![Datum::Int4(tenant), Datum::Int4(id), Datum::Int4(line), sku];
            item_rows.push(row);
        }
    }
    let kind_rows =
        (0..5).map(|k| vec![text(format!("k{k}")), text(format!("Kind {k}"))]).collect();
    let event_rows =
        (0..400).map(|at| vec![Datum::Int4(at), text(format!("e{}", at % 5))]).collect();
    let note_rows = (0..50).map(|n| vec![Datum::Int4(n), text(format!("note {n}"))]).collect();
    vec![
        (orders, order_rows),
        (items, item_rows),
        (kinds, kind_rows),
        (events, event_rows),
        (notes, note_rows),
        (prices, price_rows),
        (points, point_rows),
        (people, person_rows),
    ]
}

fn call(operator: &str, left: ScalarExpr, right: ScalarExpr) -> ScalarExpr {
    let call = resolve_operator(operator, Some(left.ty().ty), right.ty().ty).expect("an operator");
    let ty = TypeMod::plain(call.returns);
    ScalarExpr::Call { function: call.signature, args: vec![left, right], ty }
}

/// `lower(email)`
fn lower_email() -> ScalarExpr {
    let email = ScalarExpr::Column { position: 1, ty: TypeMod::plain(SqlType::Varchar) };
    let text = TypeMod::plain(SqlType::Text);
    let email = ScalarExpr::Cast { arg: Box::new(email), to: text, explicit: false };
    ScalarExpr::Call { function: "lower(text)".to_owned(), args: vec![email], ty: text }
}

/// `body #> '{email}'`
fn body_email() -> ScalarExpr {
    let elements = vec![Datum::Text("email".into())];
    let path = ArrayValue::flat(SqlType::Text, elements);
    let ty = SqlType::Text.array().expect("text[]");
    let body = ScalarExpr::Column { position: 2, ty: TypeMod::plain(SqlType::Jsonb) };
    call("#>", body, ScalarExpr::literal(Datum::Array(path.into()), ty))
}

/// `age >= 18`
fn grown() -> ScalarExpr {
    let age = ScalarExpr::Column { position: 3, ty: TypeMod::plain(SqlType::Int4) };
    call(">=", age, ScalarExpr::literal(Datum::Int4(18), SqlType::Int4))
}

/// Queries whose results must not depend on the number of shards. A top-level ORDER BY is a total
/// order.
const QUERIES: &[&str] = &[
    "SELECT * FROM orders",
    "SELECT * FROM orders WHERE tenant = 3 AND id = 5",
    "SELECT * FROM people WHERE lower(email) = 'p7@x'",
    "SELECT person FROM people p WHERE lower(p.email) LIKE 'p1%' AND age > 20",
    "SELECT * FROM people WHERE body #> '{email}' IN ('\"p7@x\"', '\"p8@x\"', '7')",
    "SELECT * FROM people WHERE body #> '{email}' > '\"p7\"' AND body #> '{email}' < '0'",
    "SELECT * FROM orders WHERE tenant = 3",
    "SELECT * FROM orders WHERE tenant IN (1, 2, 99)",
    "SELECT * FROM orders WHERE tenant = 1 AND tenant = 2",
    "SELECT * FROM orders WHERE tenant = 4 AND id BETWEEN 3 AND 9",
    "SELECT * FROM orders WHERE (tenant, id) IN ((1, 2), (3, 4), (5, 600))",
    "SELECT * FROM orders WHERE kind = 'k3'",
    "SELECT * FROM orders WHERE kind IS NULL",
    "SELECT * FROM orders WHERE amount BETWEEN 10 AND 20",
    "SELECT * FROM orders WHERE amount > 10 AND amount < 20 AND kind IS NOT NULL",
    "SELECT * FROM orders WHERE tenant = 1 OR kind = 'k2'",
    "SELECT * FROM orders WHERE tenant <> 3",
    "SELECT * FROM orders WHERE tenant = 3::int8",
    "SELECT * FROM orders WHERE tenant = 3000000000",
    "SELECT * FROM orders WHERE tenant < 3000000000 AND id = 1",
    "SELECT o.id, n.body FROM orders o JOIN notes n ON o.id = n.n",
    "SELECT n.n, count(*), sum(o.amount) FROM orders o JOIN notes n ON o.id = n.n GROUP BY n.n",
    "SELECT o.id, n.body FROM orders o LEFT JOIN notes n ON o.id = n.n AND n.n < 7",
    "SELECT o.id, n.body FROM orders o RIGHT JOIN notes n ON o.id = n.n AND o.amount > 50",
    "SELECT o.id, n.body FROM orders o FULL JOIN notes n ON o.id = n.n AND o.amount > 50",
    "SELECT o.tenant, o.id FROM orders o WHERE o.id IN (SELECT n FROM notes WHERE n % 2 = 0)",
    "SELECT o.tenant, o.id FROM orders o WHERE o.id NOT IN (SELECT n FROM notes WHERE n % 2 = 0)",
    "SELECT o.tenant, o.id FROM orders o WHERE NOT EXISTS (SELECT 1 FROM notes WHERE n = o.id)",
    "SELECT count(*) FROM orders o JOIN notes n ON o.id = n.n JOIN events e ON e.at = o.amount",
    "SELECT count(*) FROM orders o JOIN notes n ON o.amount < n.n",
    "SELECT count(*), min(b) FROM orders CROSS JOIN (VALUES ('x'), ('y')) v (b)",
    "SELECT o.kind, v.b FROM orders o JOIN (VALUES ('k1', 1), ('k2', 2), (NULL, 3)) v (k, b) ON o.kind = v.k ORDER BY 1, 2 LIMIT 9",
    "SELECT o.id, length(b.big) FROM orders o JOIN (SELECT n, repeat('x', 100000) AS big FROM notes) b ON o.id = b.n AND o.amount < 9",
    "SELECT b.n, count(*), min(length(b.big)) FROM orders o JOIN (SELECT n, repeat('x', 100000) AS big FROM notes) b ON o.id = b.n AND o.amount < 9 GROUP BY b.n",
    "SELECT o.id, s.n FROM orders o JOIN (SELECT count(*) AS n, tenant FROM items JOIN orders ON i_order = amount GROUP BY tenant) s ON s.n = o.id",
    "SELECT count(*) FROM orders",
    "SELECT count(*), sum(amount), avg(amount), min(kind) FROM orders WHERE tenant = 1 AND tenant = 2",
    "SELECT kind, count(*), sum(amount), max(id), avg(amount) FROM orders GROUP BY kind",
    "SELECT tenant, sum(amount), count(DISTINCT kind) FROM orders GROUP BY tenant",
    "SELECT tenant, kind, count(*) FROM orders GROUP BY ROLLUP (tenant, kind)",
    "SELECT kind, count(*) FROM orders WHERE tenant = 5 GROUP BY kind HAVING count(*) > 1",
    "SELECT DISTINCT kind FROM orders",
    "SELECT * FROM orders ORDER BY amount DESC, tenant, id LIMIT 7 OFFSET 2",
    "SELECT * FROM orders ORDER BY id, tenant DESC",
    "SELECT kind, id FROM orders ORDER BY kind NULLS FIRST, tenant, id LIMIT 50",
    "SELECT * FROM events WHERE at >= 150 AND at < 260 ORDER BY at LIMIT 70",
    "SELECT * FROM events ORDER BY at DESC LIMIT 3",
    "SELECT * FROM notes ORDER BY n LIMIT 4 OFFSET 3",
    "SELECT count(*) FROM (SELECT * FROM orders LIMIT 33) few",
    "SELECT * FROM orders JOIN items ON tenant = i_tenant AND id = i_order",
    "SELECT * FROM orders LEFT JOIN items ON tenant = i_tenant AND id = i_order AND line > 0",
    "SELECT sku, count(id), count(line) FROM (SELECT * FROM orders WHERE kind = 'k1') o \
     FULL JOIN items ON tenant = i_tenant AND id = i_order GROUP BY sku",
    "SELECT * FROM orders JOIN items ON tenant = i_tenant WHERE tenant = 7",
    "SELECT sku, count(*) FROM orders JOIN items ON id = line GROUP BY sku",
    "SELECT * FROM orders WHERE NOT EXISTS (SELECT 1 FROM items WHERE tenant = i_tenant AND id = i_order)",
    "SELECT * FROM orders WHERE (tenant, id) IN (SELECT i_tenant, i_order FROM items WHERE sku = 's3')",
    "SELECT * FROM orders WHERE id NOT IN (SELECT line FROM items)",
    "SELECT * FROM orders WHERE kind NOT IN (SELECT k FROM kinds WHERE k < 'k3')",
    "SELECT * FROM orders JOIN kinds ON kind = k",
    "SELECT * FROM orders LEFT JOIN kinds ON kind = k",
    "SELECT * FROM kinds LEFT JOIN (SELECT * FROM orders WHERE kind <> 'k1') o ON k = kind",
    "SELECT title, count(*) FROM orders JOIN kinds ON kind = k JOIN items ON tenant = i_tenant \
     AND id = i_order GROUP BY title",
    "SELECT * FROM kinds WHERE k > 'k1'",
    "SELECT * FROM notes CROSS JOIN kinds WHERE n < 3",
    "SELECT id FROM orders UNION ALL SELECT n FROM notes",
    "SELECT id FROM orders INTERSECT SELECT n FROM notes",
    "SELECT tenant, id, rank() OVER (PARTITION BY tenant ORDER BY amount, id) FROM orders",
    "SELECT tenant, id, sum(amount) OVER (PARTITION BY tenant ORDER BY id) FROM orders WHERE tenant = 6",
    "SELECT * FROM orders WHERE amount > (SELECT avg(amount) FROM orders)",
    "SELECT o.tenant, (SELECT count(*) FROM items WHERE i_tenant = o.tenant) FROM orders o WHERE id = 3",
    "WITH RECURSIVE t(n) AS (VALUES (0) UNION ALL SELECT n + 1 FROM t JOIN notes USING (n) WHERE n < 9) \
     SELECT * FROM t",
    "SELECT a.tenant, count(*) FROM orders a JOIN orders b ON a.tenant = b.tenant AND a.id < b.id \
     GROUP BY a.tenant",
    "SELECT price, count(*) FROM prices GROUP BY price",
    "SELECT * FROM prices WHERE price = 1.5",
    "SELECT * FROM prices WHERE price > 1.50 AND price < 3",
    "SELECT * FROM prices WHERE code = 'b'",
    "SELECT * FROM prices ORDER BY price, p",
    "SELECT DISTINCT ON (kind) kind, amount, tenant, id FROM orders ORDER BY kind, amount, tenant, id",
    "SELECT a.p, x.p FROM prices a JOIN prices x USING (price)",
    "SELECT p_id, e <-> '[1,0,2]' AS d FROM points ORDER BY d, p_id LIMIT 9",
    "SELECT p_id FROM points ORDER BY e <-> '[1,0,2]', p_id DESC LIMIT 9 OFFSET 4",
    "SELECT p_id, e <=> '[1,0,2]' FROM points WHERE p_tenant = 4 ORDER BY 2, 1 LIMIT 50",
    "SELECT p_id FROM points WHERE tag = 't3' ORDER BY '[1,0,2]' <=> e, p_id LIMIT 100",
    "SELECT p_id FROM points WHERE tag = ANY (ARRAY['t1', 't3']) AND e IS NOT NULL ORDER BY e <=> '[1,0,2]', p_id LIMIT 100",
    "SELECT p_id FROM points WHERE p_tenant = ANY ('{1,4,NULL}') ORDER BY e <=> '[1,0,2]', p_id LIMIT 100",
    "SELECT p_id FROM points WHERE e <=> '[1,0,2]' < 0.1 ORDER BY e <=> '[1,0,2]', p_id LIMIT 100",
    "SELECT p_id FROM points WHERE 1 - (e <=> '[1,0,2]') >= 0.9 ORDER BY e <=> '[1,0,2]', p_id LIMIT 100",
    "SELECT p_id FROM points WHERE NOT deleted AND e IS NOT NULL ORDER BY (e <#> '[1,0,2]') * -1 DESC, p_id LIMIT 8",
    "SELECT p_id FROM points WHERE p_id <> 7 ORDER BY e <-> (SELECT e FROM points WHERE p_id = 7), p_id LIMIT 5",
    "SELECT * FROM (SELECT p_id AS id, e AS v FROM points WHERE tag = 't2') s ORDER BY v <-> '[1,0,2]', id LIMIT 6",
    "WITH near AS (SELECT p_id FROM points ORDER BY e <-> '[1,0,2]', p_id LIMIT 20) SELECT count(*), min(p_id) FROM near",
    "SELECT q.n, x.p_id, x.d FROM notes q CROSS JOIN LATERAL (SELECT p_id, e <-> ('[' || n || ',1,0]')::vector AS d FROM points \
     WHERE p_tenant = q.n ORDER BY d, p_id LIMIT 4) x ORDER BY 1, 3, 2",
    "SELECT q.n, x.p_id FROM notes q LEFT JOIN LATERAL (SELECT p_id FROM points WHERE e IS NOT NULL AND p_tenant = q.n \
     ORDER BY e <=> '[1,0,2]', p_id LIMIT 40) x ON true ORDER BY 1, 2",
    "SELECT v, x.p_id FROM (VALUES ('[1,0,0]'::vector), ('[0,1,0]'), (NULL)) q (v) CROSS JOIN LATERAL \
     (SELECT p_id FROM points ORDER BY e <-> q.v, p_id LIMIT 3) x",
    "SELECT n, (SELECT p_id FROM points ORDER BY e <-> ('[' || n || ',1,0]')::vector, p_id LIMIT 1) FROM notes",
    "SELECT p_id, body FROM points LEFT JOIN notes ON n = p_id ORDER BY e <-> '[1,0,2]', p_id LIMIT 9 OFFSET 2",
    "SELECT p_id, title FROM kinds RIGHT JOIN points ON k = 'k1' WHERE tag <> 't1' ORDER BY e <=> '[1,0,2]', p_id LIMIT 30",
    "SELECT p_id, body FROM points JOIN notes ON n = p_tenant WHERE p_tenant = 7 ORDER BY e <-> '[1,0,2]', p_id LIMIT 30",
    "SELECT p_id, body FROM points JOIN notes ON n = p_tenant WHERE tag <> 't1' ORDER BY e <-> '[1,0,2]', p_id LIMIT 30",
    "SELECT p_id, body FROM points JOIN notes ON n = p_id WHERE p_tenant = 7 ORDER BY e <-> '[1,0,2]', p_id LIMIT 30",
    "SELECT p_id, body FROM points LEFT JOIN notes ON n = p_id JOIN kinds ON title < body ORDER BY e <-> '[1,0,2]', p_id, k LIMIT 9",
    "SELECT q.n, x.* FROM notes q CROSS JOIN LATERAL (SELECT p_id, body FROM points JOIN notes i ON i.n = p_tenant \
     ORDER BY e <-> ('[' || q.n || ',1,0]')::vector, p_id LIMIT 3) x WHERE q.n < 5 ORDER BY 1, 2",
    "SELECT q.n, x.* FROM notes q CROSS JOIN LATERAL (SELECT p_id, row_number() OVER (ORDER BY e <-> ('[' || q.n || ',1,0]')::vector, p_id) \
     AS place FROM points ORDER BY place LIMIT 3) x WHERE q.n < 5 ORDER BY 1, 3",
    "SELECT p_id FROM points WHERE p_id = ANY ('{1,4,NULL,50}'::int2[]) ORDER BY e <=> '[1,0,2]', p_id LIMIT 100",
    "SELECT p_id FROM points WHERE p_tenant = ANY ('{1,4,50000000000}'::int8[]) ORDER BY e <=> '[1,0,2]', p_id LIMIT 100",
    "WITH q AS (SELECT '[1,0,2]'::vector AS v) SELECT p_id, e <-> v FROM points, q WHERE p_tenant <> 3 ORDER BY 2, 1 LIMIT 9",
    "SELECT p_id FROM points LEFT JOIN (VALUES ('[1,0,2]'::vector)) q (v) ON p_id = 7 ORDER BY e <-> v, p_id LIMIT 3",
    "SELECT p_id, rank() OVER (ORDER BY e <=> '[1,0,2]') FROM points WHERE e IS NOT NULL ORDER BY e <=> '[1,0,2]', p_id LIMIT 9",
    "SELECT p_id, row_number() OVER (ORDER BY e <-> '[1,0,2]', p_id) AS place FROM points ORDER BY place LIMIT 9 OFFSET 3",
    "SELECT p_id, row_number() OVER (ORDER BY p_id) AS place FROM points ORDER BY e <-> '[1,0,2]', p_id LIMIT 9",
];

async fn answer(scope: &Scope, sql: &str) -> Vec<String> {
    let batches = scope.run(sql).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
    let text = pretty_format_batches(&batches).expect("text").to_string();
    let mut lines: Vec<String> = text
        .lines()
        .filter(|line| line.starts_with('|'))
        .map(|line| line.split('|').map(str::trim).collect::<Vec<_>>().join("|"))
        .collect();
    if !sql.contains(" ORDER BY ") || sql.contains(" OVER ") {
        lines.sort();
    }
    lines
}

#[tokio::test]
async fn every_query_answers_the_same_over_1_3_and_4_shards() {
    let (one, three, four) = (tables(1), tables(3), tables(4));
    let on_shards = [&one, &three, &four].map(|tables| (Cluster::new(tables), tables));
    for sql in QUERIES {
        let expected = answer(&Scope::in_memory(&one), sql).await;
        for (cluster, tables) in &on_shards {
            let got = answer(&Scope::distributed(cluster, tables), sql).await;
            assert!(
                got == expected,
                "{sql} over {cluster:?}:\n{}\nbut one table gives\n{}",
                got.join("\n"),
                expected.join("\n")
            );
            assert_eq!(cluster.open_snapshots(), 0, "{sql} left a snapshot open");
        }
    }
}
