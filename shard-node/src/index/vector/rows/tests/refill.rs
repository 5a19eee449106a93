//! Tests saving and restoring row numbers.

use std::sync::Arc;

use bytes::Bytes;
use cortex_shard_api::{LogIndex, StorageId, TableDescriptor, row};
use rand::seq::SliceRandom;

use super::{HERE, Model, Version, filters, items, matches};
use crate::index::vector::rows::{CHUNK_ROWS, NumberingError, Refill};

#[test]
fn a_saved_numbering_is_filled_again_in_any_order() {
    let mut model = Model::new(items(|_| HERE));
    model.change(CHUNK_ROWS + 3_000, 8_000);
    let numbering = Bytes::from(model.rows.numbering());
    // What came after the snapshot.
    model.change(1_000, 8_000);

    let mut refill = Refill::open(&model.table, &numbering).expect("opens");
    let is_open = |version: &&Version| version.ended == u64::MAX;
    let mut scan = model.versions.iter().filter(is_open).collect::<Vec<_>>();
    scan.shuffle(&mut model.rng);
    for version in &scan {
        let stored = row::encode(&model.table, &version.row);
        refill.add(&version.key, LogIndex(version.since), &stored);
    }
    let (rows, gone) = refill.finish();
    assert_eq!(rows.counts().open, scan.len());
    assert_eq!(rows.counts().ended, gone.len());
    for (filter, parameters) in filters() {
        let question = Some((&filter, &parameters[..]));
        let found = rows.matching(&model.table, HERE, question, LogIndex(model.now));
        assert!(found.is_decided);
        let expected = scan.iter().filter(|it| matches(&filter, &it.row, &parameters));
        assert_eq!(found.set.len(), expected.clone().count(), "{filter:?}");
        for version in expected {
            let number = rows.number_of(&version.key).expect("an open row");
            assert!(found.set.contains(number));
            assert_eq!(rows.row_of(number), Some((version.key.clone(), LogIndex(version.since))));
        }
    }
    let saved = |version: &&&Version| version.since <= model.now - 1_000;
    for version in scan.iter().filter(saved) {
        assert_eq!(rows.number_of(&version.key), model.rows.number_of(&version.key));
    }
}

#[test]
fn a_damaged_numbering_is_refused() {
    let mut model = Model::new(items(|_| HERE));
    model.change(50, 100);
    let numbering = model.rows.numbering();
    for position in 0..numbering.len() {
        let mut damaged = numbering.clone();
        damaged[position] ^= 1;
        let refused = Refill::open(&model.table, &damaged.into()).map(|_| ());
        assert_eq!(refused, Err(NumberingError::Checksum));
    }
    let other = TableDescriptor { storage: StorageId(1), ..items(|_| HERE) };
    let refused = Refill::open(&Arc::new(other), &numbering.into()).map(|_| ());
    assert_eq!(refused, Err(NumberingError::Storage(model.table.storage.0)));
}
