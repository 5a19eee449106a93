//! Row keys, index entries, and slots that must never change.

use std::sync::Arc;

use super::*;
use crate::{
    ScalarExpr,
    descriptor::{
        ColumnDescriptor, IndexColumn, IndexExpression, IndexMethod, IndexState, SlotMap,
    },
    ids::Oid,
    types::TypeMod,
};

fn table(placement: Placement, primary_key: Vec<usize>) -> TableDescriptor {
    let column = |name: &str, ty| ColumnDescriptor {
        name: name.into(),
        ty: TypeMod::plain(ty),
        not_null: false,
        dropped: false,
        added_in: 1,
        missing: Datum::Null,
    };
    TableDescriptor {
        columns: vec![
            column("id", SqlType::Int8),
            column("name", SqlType::Text),
            column("n", SqlType::Int4),
        ],
        primary_key,
        ..TableDescriptor::empty(Oid(16384), ("public", "t"), StorageId(7), placement)
    }
}

fn hashed() -> Placement {
    let owner = (0..SLOTS).map(|slot| ShardId(1 + u32::from(slot % 4))).collect();
    Placement::Hash { key: vec![0], map: Arc::new(SlotMap { group: Oid(1), epoch: 1, owner }) }
}

fn row(id: i64, name: &str, n: i32) -> Vec<Datum> {
    vec![Datum::Int8(id), Datum::Text(name.into()), Datum::Int4(n)]
}

#[test]
fn slots_are_frozen() {
    let slots: Vec<u16> = (0..6)
        .map(|id| slot(&[(&Datum::Int8(id), SqlType::Int8)]).0)
        .chain([slot(&[(&Datum::Text("tenant".into()), SqlType::Text)]).0])
        .collect();
    assert_eq!(slots, FROZEN_SLOTS);
}

const FROZEN_SLOTS: [u16; 7] = [89, 318, 939, 717, 25, 31, 238];

#[test]
fn row_keys_of_every_placement() {
    let home = table(Placement::Home(ShardId(3)), vec![0]);
    let key = row_key(&home, &row(5, "x", 1), None).expect("a key");
    assert_eq!(&key[..], [0, 0, 0, 7, 1, 0x80, 0, 0, 0, 0, 0, 0, 5]);
    assert_eq!(key, row_key_from_primary_key(&home, &[Datum::Int8(5)]));
    assert_eq!(shard_of_key(&home, &key), ShardId(3));

    let hash = table(hashed(), vec![1, 0]);
    let key = row_key(&hash, &row(5, "x", 1), None).expect("a key");
    let from_key = row_key_from_primary_key(&hash, &[Datum::Text("x".into()), Datum::Int8(5)]);
    assert_eq!(key, from_key);
    let expected = slot(&[(&Datum::Int8(5), SqlType::Int8)]);
    assert_eq!(slot_of_key(&key), Some(expected));
    assert_eq!(shard_of_key(&hash, &key), ShardId(1 + u32::from(expected.0 % 4)));
    assert_eq!(shard_of_row(&hash, &row(5, "x", 1)), shard_of_key(&hash, &key));

    let mut split = Vec::new();
    encode_datum(&mut split, &Datum::Int4(10), SqlType::Int4, KeyOrder::default());
    let map = Arc::new(RangeMap {
        group: Oid(2),
        epoch: 1,
        splits: vec![split],
        owner: vec![ShardId(1), ShardId(2)],
    });
    let range = table(Placement::Range { key: vec![2], map }, vec![0]);
    for (n, shard) in [(9, 1), (10, 2), (11, 2), (-5, 1)] {
        let key = row_key(&range, &row(5, "x", n), None).expect("a key");
        assert_eq!(shard_of_key(&range, &key), ShardId(shard));
        assert_eq!(shard_of_row(&range, &row(5, "x", n)), ShardId(shard));
    }
    assert!(row_key(&table(Placement::Home(ShardId(1)), vec![]), &row(1, "", 1), None).is_err());
    let hidden = row_key(&table(hashed(), vec![]), &row(1, "", 1), Some(9)).expect("a key");
    assert_eq!(hidden.len(), 4 + 2 + 8);
}

#[test]
fn index_entries_lead_back_to_the_row() {
    for unique in [false, true] {
        for placement in [hashed(), Placement::Home(ShardId(1))] {
            let mut table = table(placement, vec![0]);
            let index_column =
                |column, descending| IndexColumn { column, descending, nulls_first: descending };
            let length = ScalarExpr::Call {
                function: "length(text)".to_owned(),
                args: vec![],
                ty: TypeMod::plain(SqlType::Int4),
            };
            table.indexes.push(IndexDescriptor {
                oid: Oid(16400),
                name: "i".into(),
                storage: StorageId(8),
                unique,
                constraint: false,
                columns: vec![
                    index_column(Some(1), true),
                    index_column(None, true),
                    index_column(Some(2), false),
                ],
                expressions: vec![IndexExpression {
                    expr: length,
                    name: "length".into(),
                    sql: "length(name)".into(),
                }],
                predicate: None,
                state: IndexState::Public,
                method: IndexMethod::Ordered,
                nulls_not_distinct: false,
                omits_slot: false,
                included: Vec::new(),
                excludes: Vec::new(),
            });
            for name in [Datum::Text("abc".into()), Datum::Null] {
                let mut row = row(5, "", 1);
                row[1] = name;
                let key = row_key(&table, &row, None).expect("a key");
                let index = &table.indexes[0];
                let (entry, value) = index_entry(&table, index, &row, &[Datum::Int4(3)], &key);
                assert_eq!(value.is_empty(), !unique || row[1].is_null() || table.is_global(index));
                let back = row_key_of_entry(&table, index, &entry, &value).expect("a key");
                assert_eq!(back, key);
            }
        }
    }
}

#[test]
fn prefix_ends() {
    assert_eq!(prefix_end(&[1, 2]).as_deref(), Some(&[1u8, 3][..]));
    assert_eq!(prefix_end(&[1, 0xff]).as_deref(), Some(&[2u8][..]));
    assert_eq!(prefix_end(&[0xff]), None);
}
