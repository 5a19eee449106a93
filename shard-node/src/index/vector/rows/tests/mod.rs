//! Checks row versions against a model that keeps every version and evaluates filters row by row.

mod figures;

mod filters;

mod refill;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use cortex_functions::{registry::resolve_operator, scalar, session::EvalContext};
use cortex_shard_api::{
    Datum, LogIndex, Oid, ScalarExpr, ShardId, SqlType, TableDescriptor, TypeMod,
    client::Row,
    descriptor::{Placement, SLOTS, SlotMap},
    key, row,
    value::Numeric,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{Added, Matching, Refill, RowVersions};
use crate::tests::{column, table};

const SEED: u64 = 20_261_217;
const HERE: ShardId = ShardId(1);
const ELSEWHERE: ShardId = ShardId(2);

/// id bigint, tenant integer, price numeric, name text, note text (long), score float8
fn items(owner: impl Fn(u16) -> ShardId) -> TableDescriptor {
    let map = SlotMap { group: Oid(9), epoch: 1, owner: (0..SLOTS).map(owner).collect() };
    TableDescriptor {
        columns: vec![
            column("id", SqlType::Int8, true),
            column("tenant", SqlType::Int4, false),
            column("price", SqlType::Numeric, false),
            column("name", SqlType::Text, false),
            column("note", SqlType::Text, false),
            column("score", SqlType::Float8, false),
        ],
        placement: Placement::Hash { key: vec![0], map: Arc::new(map) },
        ..table(700)
    }
}

fn item(id: i64, rng: &mut StdRng) -> Row {
    let mut or_null = |value: Datum| if rng.random_bool(0.1) { Datum::Null } else { value };
    let tenant = or_null(Datum::Int4((id % 50) as i32));
    let price = or_null(Datum::Numeric(Numeric::from_i128(i128::from(id * 7 % 5000), 2)));
    let name = or_null(Datum::Text(format!("name {}", id % 300).into()));
    let note = or_null(Datum::Text("long ".repeat(100 + (id % 7) as usize).into()));
    let score = or_null(Datum::Float8((id % 11) as f64));
    vec![Datum::Int8(id), tenant, price, name, note, score]
}

fn at(position: usize, ty: SqlType) -> ScalarExpr {
    ScalarExpr::Column { position, ty: TypeMod::plain(ty) }
}

fn parameter(index: usize, ty: SqlType) -> ScalarExpr {
    ScalarExpr::Parameter { index, ty }
}

fn op(operator: &str, left: ScalarExpr, right: ScalarExpr) -> ScalarExpr {
    let call = resolve_operator(operator, Some(left.ty().ty), right.ty().ty).expect("an operator");
    ScalarExpr::Call {
        function: call.signature,
        args: vec![left, right],
        ty: TypeMod::plain(call.returns),
    }
}

fn int(value: i32) -> ScalarExpr {
    ScalarExpr::literal(Datum::Int4(value), SqlType::Int4)
}

fn no_rows(table: &Arc<TableDescriptor>) -> RowVersions {
    Refill::new(table).finish().0
}

/// What one row alone says of a filter; an error is a match, for the row is to be read.
fn matches(filter: &ScalarExpr, row: &[Datum], parameters: &[Datum]) -> bool {
    let value = scalar::evaluate(filter, row, parameters, &EvalContext::default());
    !matches!(value, Ok(Datum::Bool(false) | Datum::Null))
}

/// A row version that was: its number is its place.
struct Version {
    key: Bytes,
    since: u64,
    ended: u64,
    row: Row,
}

struct Model {
    table: Arc<TableDescriptor>,
    rows: RowVersions,
    versions: Vec<Version>,
    now: u64,
    rng: StdRng,
}

impl Model {
    fn new(table: TableDescriptor) -> Model {
        let table = Arc::new(table);
        let rows = no_rows(&table);
        Model { table, rows, versions: Vec::new(), now: 0, rng: StdRng::seed_from_u64(SEED) }
    }

    fn open(&mut self, key: &[u8]) -> Option<(usize, &mut Version)> {
        let mut versions = self.versions.iter_mut().enumerate().rev();
        versions.find(|(_, version)| version.key == key && version.ended == u64::MAX)
    }

    fn put(&mut self, row: Row) {
        self.now += 1;
        let (now, key) = (self.now, key::row_key(&self.table, &row, None).expect("a key"));
        let before = self.open(&key).map(|(number, version)| {
            version.ended = now;
            number as u64
        });
        let stored = row::encode(&self.table, &row);
        let added = self.rows.add(&self.table, &key, LogIndex(now), &stored);
        let number = self.versions.len() as u64;
        assert_eq!(added, Added::New { number, ended: before });
        assert_eq!(
            self.rows.add(&self.table, &key, LogIndex(now), &stored),
            Added::Known(number),
            "a version comes again"
        );
        self.versions.push(Version { key, since: now, ended: u64::MAX, row });
    }

    fn delete(&mut self, id: i64) {
        self.now += 1;
        let now = self.now;
        let key = key::row_key_from_primary_key(&self.table, &[Datum::Int8(id)]);
        let before = self.open(&key).map(|(number, version)| {
            version.ended = now;
            number as u64
        });
        assert_eq!(self.rows.end(&key, LogIndex(now)), before);
        assert_eq!(self.rows.number_of(&key), None);
    }

    /// Some inserts, updates and deletes.
    fn change(&mut self, changes: usize, ids: i64) {
        for _ in 0..changes {
            let id = self.rng.random_range(0..ids);
            if self.rng.random_bool(0.1) {
                self.delete(id);
            } else {
                let row = item(id, &mut self.rng);
                self.put(row);
            }
        }
    }

    /// Asks, and compares with what each row says. Returns the answer.
    fn check(&self, filter: Option<&ScalarExpr>, parameters: &[Datum], seen: u64) -> Matching {
        let question = filter.map(|filter| (filter, parameters));
        let found = self.rows.matching(&self.table, HERE, question, LogIndex(seen));
        assert_eq!(found.set.len(), found.set.iter().count());
        for (number, version) in self.versions.iter().enumerate() {
            let is_visible = version.since <= seen && seen < version.ended;
            let number = number as u64;
            let expected = is_visible
                && key::shard_of_key(&self.table, &version.key) == HERE
                && filter.is_none_or(|filter| matches(filter, &version.row, parameters));
            let is_found = found.set.contains(number);
            let is_right = is_found == expected || (is_found && !found.is_decided);
            assert!(is_right, "{filter:?} {parameters:?}: {:?} at {seen}", version.row);
        }
        found
    }
}

/// Filters that columns decide, with their parameters.
fn filters() -> Vec<(ScalarExpr, Vec<Datum>)> {
    use SqlType::{Float8, Int4, Int8, Numeric as Decimal, Text};
    let price = |value: i64| Datum::Numeric(Numeric::from_i64(value));
    let name = |name: &str| ScalarExpr::literal(Datum::Text(name.into()), Text);
    vec![
        (op("=", at(1, Int4), parameter(0, Int4)), vec![Datum::Int4(7)]),
        (
            ScalarExpr::And(vec![
                op("=", at(1, Int4), int(7)),
                op("<", at(2, Decimal), parameter(0, Decimal)),
            ]),
            vec![price(10)],
        ),
        (ScalarExpr::Or([3, 5, 8].map(|n| op("=", at(1, Int4), int(n))).to_vec()), Vec::new()),
        (op("~~", at(3, Text), name("name 1%")), Vec::new()),
        (op(">=", at(3, Text), parameter(0, Text)), vec![Datum::Text("name 25".into())]),
        (ScalarExpr::IsNull(Box::new(at(3, Text))), Vec::new()),
        (
            ScalarExpr::Or(
                [17, 5, 900].map(|n| op("=", at(3, Text), name(&format!("name {n}")))).into(),
            ),
            Vec::new(),
        ),
        (op("<", op("*", at(2, Decimal), at(2, Decimal)), parameter(0, Decimal)), vec![price(9)]),
        (
            ScalarExpr::Not(Box::new(op(">", at(5, Float8), parameter(0, Float8)))),
            vec![Datum::Float8(4.0)],
        ),
        (op("=", op("%", at(0, Int8), int(4)), int(1)), Vec::new()),
        (op("=", at(1, Int4), parameter(0, Int4)), vec![Datum::Null]),
        (ScalarExpr::literal(Datum::Bool(false), SqlType::Bool), Vec::new()),
    ]
}

#[test]
fn readers_see_their_log_index_while_rows_come() {
    let table = Arc::new(items(|_| HERE));
    let rows = no_rows(&table);
    let published = AtomicU64::new(0);
    const ROWS: u64 = 20_000;
    let tenant = op("=", at(1, SqlType::Int4), int(0));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // Each entry adds a row of tenant 0; from the 100th on the one 100 before goes.
            for index in 1..=ROWS {
                let row = |id: u64| {
                    let mut row = vec![Datum::Null; table.columns.len()];
                    (row[0], row[1]) = (Datum::Int8(id as i64), Datum::Int4(0));
                    row
                };
                let key = |id: u64| key::row_key(&table, &row(id), None).expect("a key");
                let stored = row::encode(&table, &row(index));
                rows.add(&table, &key(index), LogIndex(index), &stored);
                if index > 100 {
                    rows.end(&key(index - 100), LogIndex(index));
                }
                published.store(index, Ordering::Release);
            }
        });
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let at = published.load(Ordering::Acquire);
                    let found = rows.matching(&table, HERE, Some((&tenant, &[])), LogIndex(at));
                    assert_eq!(found.set.len() as u64, at.min(100), "at {at}");
                    assert!(found.is_decided);
                    if at == ROWS {
                        break;
                    }
                }
            });
        }
    });
}
