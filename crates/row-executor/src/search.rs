//! Reads a table in order of distance, in growing batches.

use std::{collections::BTreeMap, sync::Arc};

use cortex_shard_api::{
    Datum, ShardId, TableDescriptor,
    client::{Key, RequestContext, ShardClient},
    key::STORAGE_LEN,
    row::apart::SkippedColumns,
    vector::{NEAREST_ROWS_MAX, Neighbor},
};
use hashbrown::HashSet;

use crate::{
    Halt,
    block::load_identity,
    plan::{Search, TableAccess},
    run::Run,
};

/// The work of one search, and of each row that it returns.
const SEARCH_WORK: usize = 600;
const ROW_WORK: usize = 10;

/// A batch is at most this multiple of the previous one.
const GROWTH_MAX: usize = 8;

/// Replaces `SMALL_TABLE_ROWS` after a search has begun, because the alternative sorts all vectors.
pub const WHOLE_TABLE_ROWS: usize = 64 * crate::SMALL_TABLE_ROWS;

/// A search with its values.
pub struct Nearest {
    pub table: Arc<TableDescriptor>,
    pub search: Arc<Search>,
    /// Positions of the columns that are read from the rows.
    pub columns: Vec<usize>,
    pub vector: Datum,
    pub parameters: Arc<[Datum]>,
    pub distance_max: Option<f64>,
    pub k: usize,
}

/// The client and the context for each shard of a search.
pub type Reached = BTreeMap<ShardId, (Arc<dyn ShardClient>, RequestContext)>;

#[derive(Clone)]
pub struct Batch {
    /// The `k` nearest rows with their ties, in order. Further rows may follow.
    pub rows: Vec<Neighbor>,
    /// True if a shard could not use its index.
    pub has_scanned: bool,
}

/// The rows that a block has, and those that it needs.
#[derive(Clone, Copy, Default)]
pub(crate) struct Demand {
    pub n_found: usize,
    pub n_wanted: usize,
}

pub(crate) struct Stream<'p> {
    asked: Nearest,
    access: &'p TableAccess,
    first_register: usize,
    rows: std::vec::IntoIter<Neighbor>,
    /// Each batch begins with the nearest row again.
    seen: HashSet<Key>,
    /// `Demand::n_found` before the first row.
    n_before: Option<usize>,
    is_last: bool,
}

impl<'p> Stream<'p> {
    pub async fn open(
        run: &mut Run<'_>,
        access: &'p TableAccess,
        search: &Arc<Search>,
        first_register: usize,
    ) -> Result<Box<Stream<'p>>, Halt> {
        run.allow_search();
        if search.may_reject {
            // DataFusion would compare each query of such a batch with every row.
            run.refund_requests();
        }
        let (vector, mut parameters, mut distance_max) =
            (run.value(&search.vector).await?, Vec::new(), None);
        for parameter in &search.parameters {
            parameters.push(run.value(parameter).await?);
        }
        if let Some(limit) = &search.distance_max {
            let Datum::Float8(limit) = run.value(limit).await? else { return Err(Halt::Invalid) };
            // The limit may be a rounded difference. The block checks the exact condition.
            distance_max = Some(limit + 1e-9 * (1.0 + limit.abs())).filter(|it| !it.is_nan());
        }
        let asked = Nearest {
            table: access.table.clone(),
            search: search.clone(),
            columns: access.columns.clone(),
            vector,
            parameters: parameters.into(),
            distance_max,
            k: 0,
        };
        let (rows, seen, n_before, is_last) = Default::default();
        Ok(Box::new(Stream { asked, access, first_register, rows, seen, n_before, is_last }))
    }

    /// Puts the next row into the registers. Returns false once no further row is needed.
    pub async fn load(&mut self, run: &mut Run<'_>, demand: Demand) -> Result<bool, Halt> {
        let n_found = demand.n_found - *self.n_before.get_or_insert(demand.n_found);
        loop {
            if let Some(Neighbor { row, .. }) =
                self.rows.find(|it| self.seen.insert(it.row.key.clone()))
            {
                let access = self.access;
                run.count_read(self.first_register, 1);
                load_identity(access, &row, &mut run.registers[self.first_register..]);
                run.decode(&access.table, self.first_register, (&row.value, &access.columns))?;
                if let Some(oid) = self.asked.search.table_oids.get(&row.key[..STORAGE_LEN]) {
                    let last = self.first_register + access.table.columns.len() - 1;
                    run.registers[last] = Datum::Oid(oid.0);
                }
                return Ok(true);
            }
            if self.is_last || n_found >= demand.n_wanted {
                return Ok(false);
            }
            self.fetch(run, Demand { n_found, ..demand }).await?;
        }
    }

    async fn fetch(
        &mut self,
        run: &mut Run<'_>,
        Demand { n_found, n_wanted }: Demand,
    ) -> Result<(), Halt> {
        let asked = &mut self.asked;
        if asked.k.max(n_wanted) >= NEAREST_ROWS_MAX {
            return Err(Halt::TooLarge);
        }
        asked.k = NEAREST_ROWS_MAX.min(match asked.k {
            0 if asked.search.may_reject => n_wanted + n_wanted / 2 + 1,
            0 => n_wanted,
            k => k * (2 * n_wanted / n_found.max(1)).min(GROWTH_MAX),
        });
        run.charge_request(SEARCH_WORK)?;
        run.charge(ROW_WORK * asked.k)?;
        let mut reached = Reached::new();
        for shard in run.host.searched_shards(asked, &run.eval) {
            let (client, mut context) = run.reach(shard).await?;
            context.skipped_columns =
                SkippedColumns::ALL.except(self.access.columns.iter().copied());
            reached.insert(shard, (client, context));
        }
        let Batch { mut rows, has_scanned } = run.host.nearest(asked, reached).await?;
        run.count_read(scans_key(self.first_register), has_scanned.into());
        match rows.get(asked.k - 1).map(|it| it.distance) {
            // The rows after these may lack their ties.
            Some(last) => rows.retain(|it| Neighbor::order_of(it.distance, last).is_le()),
            None => self.is_last = true,
        }
        self.rows = rows.into_iter();
        Ok(())
    }
}

/// Returns the key in `StepCounts` for the batches of a step that have `Batch::has_scanned`.
pub fn scans_key(first_register: usize) -> usize {
    first_register + 1
}
