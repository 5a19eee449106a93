//! Runs a vector or BM25 search in the indexes of a table's partitions, and merges their rows.

use cortex_errors::PgError;
use cortex_functions::session::EvalContext;
use cortex_planner::{
    bind::fast_search::FastSearch,
    catalog::family::{Family, Member},
    operators::nearest::{Asked, Found, Wanted},
    route::{partitions::members_for_scalar, shards_for_scalar},
};
use cortex_shard_api::{cross_shard::partial_row, row};
use futures::future::try_join_all;

use super::fast_search::find;
use crate::session::reads::Reads;

/// The partitions that are searched at once. Only the nearest rows are kept between the rounds.
const CONCURRENT_MAX: usize = 64;

pub(super) async fn find_in_partitions(
    reads: &Reads<'_>,
    (fast, family): (&FastSearch, &Family),
    wanted: &Wanted,
    eval: &EvalContext,
    asked: &mut Vec<Asked>,
) -> Result<Vec<Found>, PgError> {
    let mut searched =
        members_for_scalar(&fast.table, fast.filter.as_ref(), &wanted.parameters, eval);
    // The root has no rows, but its shards reject an outdated list of partitions.
    searched.push(0);
    let (mut nearest, mut is_cut_short) = (Vec::new(), false);
    for round in searched.chunks(CONCURRENT_MAX) {
        let searches =
            round.iter().map(|at| find_in(reads, (fast, &family.members[*at]), wanted, eval));
        for (found, shards) in try_join_all(Vec::from_iter(searches)).await? {
            asked.extend(shards);
            is_cut_short |= matches!(found, Found::CutShort { .. });
            match found {
                Found::Rows(rows) | Found::CutShort { rows, .. } => nearest.extend(rows),
                Found::Unknown => return Ok(vec![Found::Unknown]),
            }
        }
        nearest.sort_by(|left, right| left.distance.total_cmp(&right.distance));
        // Further sort keys decide among the rows that tie with the last one.
        if let Some(last) = nearest.get(wanted.rows.saturating_sub(1)).map(|it| it.distance) {
            nearest.retain(|it| it.distance.total_cmp(&last).is_le());
        }
    }
    Ok(vec![match nearest.len() < wanted.rows {
        true if is_cut_short => Found::CutShort { rows: nearest, wanted: wanted.rows },
        true if fast.may_lack_vector => Found::Unknown,
        _ => Found::Rows(nearest),
    }])
}

/// Returns the rows of one member, encoded as rows of the root.
async fn find_in(
    reads: &Reads<'_>,
    (fast, member): (&FastSearch, &Member),
    wanted: &Wanted,
    eval: &EvalContext,
) -> Result<(Found, Vec<Asked>), PgError> {
    let (root, table, mut asked) = (&fast.table.descriptor, &member.table.descriptor, Vec::new());
    let Some(own) = fast.in_member(member) else { return Ok((Found::Unknown, asked)) };
    let shards = shards_for_scalar(table, own.filter.as_ref(), &wanted.parameters, eval);
    let wanted = Wanted { shards, ..wanted.clone() };
    let mut found = find(reads, &own, &wanted, &mut asked).await?.pop().unwrap_or(Found::Unknown);
    if let Found::Rows(rows) | Found::CutShort { rows, .. } = &mut found {
        for stored in rows.iter_mut().map(|it| &mut it.row) {
            let values = row::decode_columns(table, &stored.value, &own.read)?;
            stored.value = row::encode(root, &partial_row(root, &fast.read, &values)).into();
        }
    }
    Ok((found, asked))
}
