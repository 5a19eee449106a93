//! Checks that a columnar filter agrees with evaluating it row by row.

use std::sync::Arc;

use cortex_shard_api::{
    Datum, LogIndex, Oid, ScalarExpr, SqlType, TableDescriptor,
    descriptor::{ColumnDescriptor, Placement, SLOTS, SlotMap},
    key, row,
    value::Numeric,
};

use super::{ELSEWHERE, HERE, Model, at, filters, int, item, items, op, parameter};
use crate::{index::vector::rows::CHUNK_ROWS, tests::column};

#[test]
fn column_filters_match_row_filters() {
    let mut model = Model::new(items(|_| HERE));
    model.change(300, 10_000);
    assert!(model.rows.is_all_owned(&model.table, HERE));
    model.check(None, &[], 200);
    model.change(CHUNK_ROWS + 900, 10_000);
    for (filter, parameters) in filters() {
        let found = model.check(Some(&filter), &parameters, model.now);
        assert!(found.is_decided, "{filter:?}");
        model.check(Some(&filter), &parameters, 5_000);
    }
    let long = op(
        "~~",
        at(4, SqlType::Text),
        ScalarExpr::literal(Datum::Text("l%".into()), SqlType::Text),
    );
    let found = model.check(Some(&long), &[], model.now);
    assert!(!found.is_decided, "long texts are not held");
    let both = ScalarExpr::And(vec![long, op("=", at(1, SqlType::Int4), int(7))]);
    let found = model.check(Some(&both), &[], model.now);
    assert!(found.set.len() < model.rows.counts().open / 20, "what can be decided is");
}

#[test]
fn repeated_filters_follow_new_chunks_and_any_reader() {
    let mut model = Model::new(items(|_| HERE));
    let filter = op("=", at(1, SqlType::Int4), parameter(0, SqlType::Int4));
    for _ in 0..2 {
        model.change(CHUNK_ROWS + 2_000, 10_000);
        for (value, seen) in [(7, 100), (8, model.now), (7, model.now), (8, 5_000)] {
            assert!(model.check(Some(&filter), &[Datum::Int4(value)], seen).is_decided);
        }
        let n_chunks = model.rows.len() / CHUNK_ROWS;
        assert_eq!(model.rows.filters.memory_bytes() / (CHUNK_ROWS / 8), 2 * n_chunks);
    }
}

#[test]
fn every_comparison_of_bytes_is_right() {
    use SqlType::{Numeric as Decimal, Text};
    let mut model = Model::new(items(|_| HERE));
    // Few of them are left, and all in chunks with codes.
    model.change(CHUNK_ROWS + 100, 1_000);
    // Between values, equal to some, below and above all.
    let prices = ["25.0", "24.995", "-1", "49.99", "NaN"];
    let names = ["name 70", "name 7x", "", "z"];
    for operator in ["=", "<>", "<", "<=", ">", ">="] {
        let check = |column: ScalarExpr, constant: Datum| {
            let ty = column.ty().ty;
            let constant = ScalarExpr::literal(constant, ty);
            for filter in [
                op(operator, column.clone(), constant.clone()),
                op(operator, constant.clone(), column.clone()),
            ] {
                assert!(model.check(Some(&filter), &[], model.now).is_decided);
            }
        };
        for price in prices {
            let price = Numeric::parse(price).expect("a number");
            check(at(2, Decimal), Datum::Numeric(price));
        }
        for name in names {
            check(at(3, Text), Datum::Text(name.into()));
        }
    }
}

#[test]
fn filter_error_is_left_to_the_row_reader() {
    let mut model = Model::new(items(|_| HERE));
    model.change(2_000, 1_000);
    let quotient = op("/", int(100), at(1, SqlType::Int4));
    let fails = op(">", quotient, int(10));
    let found = model.check(Some(&fails), &[], model.now);
    assert!(!found.is_decided);
    let not_zero = op("<>", at(1, SqlType::Int4), int(0));
    let not_zero_either = op("<>", op("%", at(1, SqlType::Int4), int(50)), int(0));
    for guard in [not_zero, not_zero_either] {
        let [first, last] = [[&guard, &fails], [&fails, &guard]]
            .map(|terms| ScalarExpr::And(terms.map(Clone::clone).to_vec()));
        let expected = model.check(Some(&first), &[], model.now);
        let question = Some((&last, &[][..]));
        let found = model.rows.matching(&model.table, HERE, question, LogIndex(model.now));
        assert!(found.is_decided, "no row that is left divides by zero");
        assert!(found.set.iter().eq(expected.set.iter()));
    }
}

#[test]
fn columns_come_and_go() {
    let mut model = Model::new(items(|_| HERE));
    model.change(CHUNK_ROWS + 500, 20_000);
    let mut altered = (*model.table).clone();
    altered.version = 2;
    altered.columns[1].dropped = true;
    let added = column("color", SqlType::Text, false);
    let missing = Datum::Text("grey".into());
    altered.columns.push(ColumnDescriptor { added_in: 2, missing: missing.clone(), ..added });
    model.table = Arc::new(altered);
    let versions = model.versions.iter_mut();
    versions.for_each(|version| version.row.push(missing.clone()));

    let color = |color: &str| {
        let color = ScalarExpr::literal(Datum::Text(color.into()), SqlType::Text);
        op("=", at(6, SqlType::Text), color)
    };
    assert!(model.check(Some(&color("grey")), &[], model.now).is_decided);
    for id in 0..700 {
        let mut row = item(id, &mut model.rng);
        row.push(Datum::Text("red".into()));
        model.put(row);
    }
    for color in [color("grey"), color("red")] {
        let found = model.check(Some(&color), &[], model.now);
        assert!(found.is_decided && found.set.len() >= 700);
    }
    let dropped = op("=", at(1, SqlType::Int4), int(7));
    assert!(!model.check(Some(&dropped), &[], model.now).is_decided);
}

#[test]
fn rows_that_columns_cannot_hold_are_left_to_the_row_reader() {
    let mut model = Model::new(items(|_| HERE));
    model.change(500, 1_000);
    let newer = TableDescriptor { version: 2, ..(*model.table).clone() };
    let row = item(2_000, &mut model.rng);
    let key = key::row_key(&newer, &row, None).expect("a key");
    model.now += 1;
    // Nobody has told of this version of the table.
    model.rows.add(&model.table, &key, LogIndex(model.now), &row::encode(&newer, &row));
    let number = model.rows.number_of(&key).expect("it is there");
    let (filter, parameters) = filters().swap_remove(0);
    let question = Some((&filter, &parameters[..]));
    let found = model.rows.matching(&model.table, HERE, question, LogIndex(model.now));
    assert!(found.set.contains(number) && !found.is_decided);
}

#[test]
fn rows_of_other_shards_do_not_count() {
    let mut model = Model::new(items(|slot| if slot % 3 == 0 { ELSEWHERE } else { HERE }));
    model.change(3_000, 5_000);
    assert!(!model.rows.is_all_owned(&model.table, HERE));
    let (filter, parameters) = filters().swap_remove(0);
    model.check(None, &[], model.now);
    model.check(Some(&filter), &parameters, model.now);
    model.change(100, 5_000);
    model.check(None, &[], model.now);

    let mut moved = (*model.table).clone();
    let map = SlotMap { group: Oid(9), epoch: 2, owner: vec![HERE; usize::from(SLOTS)] };
    moved.placement = Placement::Hash { key: vec![0], map: Arc::new(map) };
    model.table = Arc::new(moved);
    assert!(model.rows.is_all_owned(&model.table, HERE));
    model.check(None, &[], model.now);
}
