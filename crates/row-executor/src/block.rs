//! Runs one SELECT: nested loops, then DISTINCT, ORDER BY, locks, LIMIT and the select list.

use std::sync::Arc;

use cortex_shard_api::{
    Datum, LogIndex, ValueError, ValueErrorKind,
    client::{Key, LockedRow, Row, StoredRow},
    key::{KeyOrder, encode_datum},
};
use futures::future::BoxFuture;
use hashbrown::HashSet;

use crate::{
    Halt,
    groups::Groups,
    merge::Stage,
    plan::{Block, Expr, Extent, LockWait, Outputs, Source, Step, TableAccess},
    run::Run,
    scan::Scan,
    search::{Demand, Stream},
};

/// Bytes of a value that count as one unit of work each time the value is copied.
const BYTES_PER_UNIT: usize = 512;

/// A repeated locking search asks for this many more rows, and a multiple of the previous number.
const SPARE_ROWS: usize = 16;
const SPARE_FACTOR: usize = 3;

/// The position of a step within its relation.
struct Cursor<'p> {
    rows: Rows<'p>,
    /// True once a row has matched, or the NULL row of a left join was produced.
    has_matched: bool,
}

enum Rows<'p> {
    Scan(Scan<'p>),
    Nearest(Box<Stream<'p>>),
    /// The values of all of the step's registers, and the position of the next row.
    Computed(Arc<[Row]>, usize),
}

/// A row of a block before the select list.
struct Candidate {
    sort_key: Vec<u8>,
    /// The length of the part of `sort_key` that defines a tie under WITH TIES.
    n_tie_bytes: usize,
    saved: Row,
}

#[derive(Default)]
struct Collected {
    rows: Vec<Candidate>,
    seen: HashSet<Vec<u8>>,
    /// True if each row also ends with its position in the order.
    is_part: bool,
}

impl Run<'_> {
    /// Returns the rows of a subquery.
    pub(crate) fn nested<'r>(
        &'r mut self,
        block: &'r Block,
    ) -> BoxFuture<'r, Result<Vec<Row>, Halt>> {
        Box::pin(async move {
            let rows = self.select(block, Stage::Whole).await?;
            self.project(block, rows).await
        })
    }

    /// Repeats a locking search that has skipped too many of its rows.
    fn search_further<'r>(
        &'r mut self,
        block: &'r Block,
        n_searched: usize,
    ) -> BoxFuture<'r, Result<Vec<Row>, Halt>> {
        Box::pin(self.select(block, Stage::WithSpares(SPARE_ROWS + SPARE_FACTOR * n_searched)))
    }

    /// Returns the saved registers of each result row.
    pub(crate) async fn select(&mut self, block: &Block, stage: Stage) -> Result<Vec<Row>, Halt> {
        let mut offset = self.count(block.offset.as_ref()).await?.unwrap_or(0);
        let mut limit = self.count(block.limit.as_ref()).await?;
        if limit == Some(0) {
            return Ok(Vec::new());
        }
        let is_part = matches!(stage, Stage::Part);
        if is_part {
            (limit, offset) = (limit.map(|limit| limit.saturating_add(offset)), 0);
        }
        let mut n_wanted = limit.map_or(usize::MAX, |limit| limit.saturating_add(offset));
        let n_spare = if let Stage::WithSpares(n_spare) = stage { n_spare } else { 0 };
        let n_searched = n_wanted.saturating_add(n_spare);
        let streams = block.sort.is_empty() && block.grouping.is_none();
        let mut groups = block.grouping.as_ref().map(Groups::new);
        let (mut cursors, mut collected) =
            (Vec::new(), Collected { is_part, ..Collected::default() });
        let mut rows = Vec::new();
        let mut has_row = match (stage, &mut groups) {
            (Stage::Merge(parts), Some(groups)) => groups.merge(self, parts).map(|()| false)?,
            _ => self.holds(&block.filter).await?,
        };
        if has_row && let Some(groups) = &mut groups {
            has_row = !groups.count_in_shards(self, block).await?;
        }
        if has_row && let Some(first) = block.steps.first() {
            let guess = limit.filter(|_| streams).map(|_| n_wanted);
            let skips = streams && offset > 0 && block.distinct.is_none() && block.locks.is_empty();
            cursors.push(match block.unfiltered_scan().filter(|_| skips) {
                Some((_, access)) => {
                    let (register, rows) = (first.registers.start, (offset, guess));
                    let scan = Box::pin(Scan::open_after(self, access, register, rows)).await?;
                    (n_wanted, offset) = (limit.unwrap_or(usize::MAX), 0);
                    Cursor { rows: Rows::Scan(scan), has_matched: false }
                }
                None => self.open(first, guess).await?,
            });
            let demand = Demand { n_found: 0, n_wanted: n_searched };
            has_row = self.advance(&block.steps, &mut cursors, demand).await?;
        }
        while has_row {
            match &mut groups {
                Some(groups) => groups.add(self).await?,
                None => self.collect(block, &mut collected).await?,
            }
            // A row that SKIP LOCKED leaves out does not count for LIMIT.
            if streams && rows.len() + collected.rows.len() >= n_wanted {
                let candidates = collected.rows.drain(..).map(|it| it.saved).collect();
                rows.extend(self.lock(block, candidates).await?);
            }
            let demand = Demand { n_found: collected.rows.len(), n_wanted: n_searched };
            has_row =
                rows.len() < n_wanted && self.advance(&block.steps, &mut cursors, demand).await?;
        }
        if let (Some(groups), Some(grouping)) = (groups, &block.grouping) {
            if is_part {
                return Ok(groups.into_part());
            }
            for group in groups.finish() {
                group.load(self, grouping)?;
                if self.holds(&grouping.having).await? {
                    self.collect(block, &mut collected).await?;
                }
            }
        }
        collected.rows.sort_by(|left, right| left.sort_key.cmp(&right.sort_key));
        // A search returns all rows at the distance of its last one.
        if let Some(last) = collected.rows.get(n_wanted - 1).filter(|_| block.n_tie_keys > 0) {
            let tie = &last.sort_key[..last.n_tie_bytes];
            let later = collected.rows[n_wanted..].iter();
            n_wanted += later.take_while(|it| it.sort_key[..it.n_tie_bytes] == *tie).count();
        }
        // Beyond these rows, a search may have left gaps.
        let is_cut = collected.rows.len() >= n_searched && block.steps.iter().any(is_search);
        if is_cut {
            collected.rows.truncate(n_searched.max(n_wanted));
        }
        let mut candidates = collected.rows.into_iter().map(|it| it.saved);
        while rows.len() < n_wanted && candidates.len() > 0 {
            let next: Vec<Row> = candidates.by_ref().take(n_wanted - rows.len()).collect();
            rows.extend(self.lock(block, next).await?);
        }
        if is_cut && rows.len() < n_wanted {
            return self.search_further(block, n_searched).await;
        }
        rows.drain(..offset.min(rows.len()));
        Ok(rows)
    }

    /// Computes the select list from saved registers.
    pub(crate) async fn project(
        &mut self,
        block: &Block,
        mut rows: Vec<Row>,
    ) -> Result<Vec<Row>, Halt> {
        let (outputs, combined) = match &block.outputs {
            Outputs::Combined(combined) => (&combined.outputs, Some(combined)),
            outputs => (outputs, None),
        };
        for row in &mut rows {
            match outputs {
                Outputs::Combined(_) => return Err(Halt::Invalid),
                Outputs::Saved(n_columns) => row.truncate(*n_columns),
                Outputs::Computed(outputs) => {
                    let saved = std::mem::replace(row, Vec::with_capacity(outputs.len()));
                    self.restore(&block.saved, saved);
                    for output in outputs {
                        row.push(self.value(output).await?);
                    }
                    self.charge(1 + copy_work(row))?;
                    self.cooperate().await;
                }
            }
        }
        match combined {
            Some(combined) => Box::pin(self.combine(combined, rows)).await,
            None => Ok(rows),
        }
    }

    /// Evaluates LIMIT or OFFSET.
    pub(crate) async fn count(&mut self, count: Option<&Expr>) -> Result<Option<usize>, Halt> {
        let Some(count) = count else { return Ok(None) };
        match self.value(count).await? {
            Datum::Null => Ok(None),
            Datum::Int8(count) => usize::try_from(count).map(Some).map_err(|_| Halt::Invalid),
            _ => Err(Halt::Invalid),
        }
    }

    /// Loads the next row of the join into the registers. Returns false at the end.
    async fn advance<'p>(
        &mut self,
        steps: &'p [Step],
        cursors: &mut Vec<Cursor<'p>>,
        demand: Demand,
    ) -> Result<bool, Halt> {
        loop {
            self.cooperate().await;
            let depth = cursors.len();
            let Some(cursor) = cursors.last_mut() else { return Ok(false) };
            let step = &steps[depth - 1];
            if self.load(step, &mut cursor.rows, demand).await? {
                let is_searched =
                    matches!(&cursor.rows, Rows::Scan(scan) if scan.is_exact_search());
                if !self.holds_after_search(&step.on, is_searched).await? {
                    continue;
                }
            } else if step.is_outer && !cursor.has_matched {
                self.registers[step.registers.clone()].fill(Datum::Null);
            } else {
                cursors.pop();
                continue;
            }
            cursor.has_matched = true;
            if step.filter.is_empty() || self.holds(&step.filter).await? {
                let Some(next) = steps.get(depth) else { return Ok(true) };
                cursors.push(Box::pin(self.open(next, None)).await?);
            }
        }
    }

    /// Loads the next row of a relation into its registers. Returns false at the end.
    async fn load(
        &mut self,
        step: &Step,
        rows: &mut Rows<'_>,
        demand: Demand,
    ) -> Result<bool, Halt> {
        match rows {
            Rows::Scan(scan) => scan.load(self).await,
            Rows::Nearest(stream) => Box::pin(stream.load(self, demand)).await,
            Rows::Computed(rows, next) => {
                let Some(row) = rows.get(*next) else { return Ok(false) };
                *next += 1;
                self.registers[step.registers.clone()].clone_from_slice(row);
                self.charge(1 + copy_work(row)).map(|()| true)
            }
        }
    }

    /// Begins to read a relation. `n_wanted` is a guess of how many rows will be read.
    async fn open<'p>(
        &mut self,
        step: &'p Step,
        n_wanted: Option<usize>,
    ) -> Result<Cursor<'p>, Halt> {
        let cursor = |rows| Ok(Cursor { rows, has_matched: false });
        let first = step.registers.start;
        if let Some(rows) = self.cached_rows.get(&first) {
            return cursor(Rows::Computed(rows.clone(), 0));
        }
        let rows: Arc<[Row]> = match &step.source {
            Source::Query { block, is_correlated: true } => {
                return cursor(Rows::Computed(self.nested(block).await?.into(), 0));
            }
            Source::Query { block, is_correlated: false } => self.nested(block).await?.into(),
            Source::Table(access) if let Some(search) = &access.search => {
                return cursor(Rows::Nearest(
                    Box::pin(Stream::open(self, access, search, first)).await?,
                ));
            }
            Source::Table(access) if let Some(members) = &access.members => {
                return cursor(Rows::Computed(self.read_members(access, members).await?.into(), 0));
            }
            Source::Table(access) if access.extent == Extent::Whole => {
                let n_max = self.small_table_rows;
                let mut scan = Scan::open(self, access, first, Some(n_max + 1)).await?;
                let mut rows = Vec::new();
                while scan.load(self).await? {
                    if rows.len() == n_max {
                        return Err(Halt::TooLarge);
                    }
                    rows.push(self.registers[step.registers.clone()].to_vec());
                }
                rows.into()
            }
            Source::Table(access) => {
                if access.extent == Extent::Limited {
                    self.expect(n_wanted.unwrap_or(usize::MAX))?;
                }
                return cursor(Rows::Scan(Scan::open(self, access, first, n_wanted).await?));
            }
        };
        self.cached_rows.insert(first, rows.clone());
        cursor(Rows::Computed(rows, 0))
    }

    /// Saves the current row, unless DISTINCT removes it.
    async fn collect(&mut self, block: &Block, collected: &mut Collected) -> Result<(), Halt> {
        if let Some(values) = &block.distinct
            && !collected.seen.insert(self.encode(values).await?)
        {
            return Ok(());
        }
        let (mut key, mut n_tie_bytes) = (Vec::new(), 0);
        for (at, (expr, order)) in block.sort.iter().enumerate() {
            encode_datum(&mut key, &self.value(expr).await?, expr.scalar.ty().ty, *order);
            if at < block.n_tie_keys {
                n_tie_bytes = key.len();
            }
        }
        // The next row of the innermost loop replaces these registers, so they need no copy.
        let innermost = block.steps.last().filter(|_| block.grouping.is_none());
        let innermost = innermost.filter(|_| block.saved.is_sorted_by(|left, right| left < right));
        let value = |register: &usize| match innermost {
            Some(step) if step.registers.contains(register) => {
                std::mem::take(&mut self.registers[*register])
            }
            _ => self.registers[*register].clone(),
        };
        let mut row: Row = block.saved.iter().map(value).collect();
        if collected.is_part {
            let position = if block.sort.is_empty() { &self.scanned_key[..] } else { &key };
            row.push(Datum::Bytea(position.into()));
        }
        self.charge(copy_work(&row) + key.len() / BYTES_PER_UNIT)?;
        collected.rows.push(Candidate { sort_key: key, n_tie_bytes, saved: row });
        Ok(())
    }

    /// Returns bytes that are equal for equal values.
    pub(crate) async fn encode(&mut self, exprs: &[Expr]) -> Result<Vec<u8>, Halt> {
        let mut key = Vec::new();
        for expr in exprs {
            encode_datum(
                &mut key,
                &self.value(expr).await?,
                expr.scalar.ty().ty,
                KeyOrder::default(),
            );
        }
        self.charge(key.len() / BYTES_PER_UNIT).map(|()| key)
    }

    /// Locks rows, and returns those that SKIP LOCKED has not left out.
    async fn lock(&mut self, block: &Block, mut rows: Vec<Row>) -> Result<Vec<Row>, Halt> {
        let locks = if self.options.explains { &[] } else { &block.locks[..] };
        for lock in locks {
            let mut targets = Vec::new();
            for (position, row) in rows.iter().enumerate() {
                // The NULL row of a left join has nothing to lock.
                if !matches!(row[lock.key], Datum::Null) {
                    let (key, version) = identity(&row[lock.key..])?;
                    targets.push((position, key, version));
                }
            }
            let skips_changed = lock.wait == LockWait::SkipLocked && self.options.skips_changed;
            let mut is_kept = vec![true; rows.len()];
            for (position, outcome) in self.host.lock_all(lock, targets).await? {
                match outcome {
                    LockedRow::Same(_) => {}
                    LockedRow::Changed if !skips_changed => return Err(Halt::Changed),
                    LockedRow::Changed | LockedRow::Skipped | LockedRow::Written(_) => {
                        is_kept[position] = false
                    }
                }
            }
            let mut is_kept = is_kept.into_iter();
            rows.retain(|_| is_kept.next().unwrap_or_default());
        }
        Ok(rows)
    }
}

fn is_search(step: &Step) -> bool {
    matches!(&step.source, Source::Table(it) if it.search.is_some())
}

/// Puts the row key and the version after the registers of a table's columns, if they are needed.
pub(crate) fn load_identity(access: &TableAccess, row: &StoredRow, registers: &mut [Datum]) {
    if access.needs_identity {
        let n_columns = access.table.columns.len();
        registers[n_columns] = Datum::Bytea(row.key[..].into());
        registers[n_columns + 1] = Datum::Int8(row.version.0.cast_signed());
    }
}

/// Returns the row key and the version at the start of `values`.
pub fn identity(values: &[Datum]) -> Result<(Key, LogIndex), ValueError> {
    match values {
        [Datum::Bytea(key), Datum::Int8(version), ..] => {
            Ok((Key::copy_from_slice(key), LogIndex(version.cast_unsigned())))
        }
        _ => Err(ValueError::new(ValueErrorKind::Internal, "a row lacks its key or version")),
    }
}

/// Returns the work that bounds the memory of a copied row.
pub(super) fn copy_work(row: &[Datum]) -> usize {
    fn n_bytes(value: &Datum) -> usize {
        size_of::<Datum>()
            + match value {
                Datum::Text(text) | Datum::Json(text) | Datum::Jsonb(text) => text.len(),
                Datum::Bytea(bytes) => bytes.len(),
                Datum::Vector(values) => size_of_val::<[f32]>(values),
                Datum::Halfvec(values) => 2 * values.len(),
                Datum::Array(array) => array.elements.iter().map(n_bytes).sum(),
                _ => 0,
            }
    }
    row.iter().map(n_bytes).sum::<usize>() / BYTES_PER_UNIT
}
