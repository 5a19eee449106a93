//! Reads the rows of one table page by page, and merges ordered shards.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use bytes::Bytes;
use cortex_kernels::{scalar, terms::TermSearch};
use cortex_shard_api::{
    Datum, ShardId, TableDescriptor,
    client::{
        Access, COUNT_KEYS_MAX, Counted, FIRST_PAGE_ROWS, GetRequest, RequestContext,
        SCAN_ROWS_MAX, ScanSpec, ShardClient, StoredRow,
    },
    descriptor::SLOTS,
    key,
    row::{
        self,
        apart::{self, SkippedColumns},
    },
    row_reads::{ReadAllRequest, RowRead},
    version::is_spoken_by_all,
};
use futures::future::try_join_all;
use hashbrown::HashSet;

use crate::{
    Halt, SMALL_TABLE_ROWS,
    block::load_identity,
    plan::{Direction, Path, TableAccess},
    ranges::Ranges,
    run::Run,
};

/// Each page is this many times as large as the one before.
const PAGE_GROWTH: usize = 4;

/// The shard seeks each of these ranges for every value of the skipped columns.
const SKIP_RANGES_MAX: usize = 16;

/// Stored bytes that count as one unit of work.
const BYTES_PER_UNIT: usize = 1_024;

/// Work of a request that seeks in all slots of a table, divided among its shards.
const SLOTS_WORK: usize = 4 * SLOTS as usize;

/// Reading fewer rows is cheaper than a request that skips them.
const SKIPPED_ROWS_MIN: usize = 32;

/// A merge for more rows reads whole rows from the start.
const FETCHED_ROWS_MAX: usize = 128;

/// The rows of one path on one shard.
struct Stream<'p> {
    path: &'p Path,
    shard: ShardId,
    /// Empty once all rows are read.
    unread: Ranges,
    /// True while the ranges lack the columns of `Path::n_skipped`.
    skips: bool,
    page_rows: usize,
    rows: VecDeque<StoredRow>,
    /// True if the pages contain index entries instead of rows.
    reads_entries: bool,
    /// The rows of the first entries, if they were fetched in advance.
    fetched: VecDeque<StoredRow>,
    /// The position of the first of `rows` in the merged order, once it is needed.
    head: Option<Bytes>,
    /// The evaluated `Path::terms`.
    search: TermSearch,
}

pub(super) struct Scan<'p> {
    access: &'p TableAccess,
    first_register: usize,
    streams: Vec<Stream<'p>>,
    /// Row keys that a union of paths has returned.
    seen: HashSet<Bytes>,
    page_growth: usize,
}

impl<'p> Scan<'p> {
    /// Reads the first page of every shard. `n_wanted` is a guess of how many rows will be loaded.
    pub async fn open(
        run: &mut Run<'_>,
        access: &'p TableAccess,
        first_register: usize,
        n_wanted: Option<usize>,
    ) -> Result<Scan<'p>, Halt> {
        let mut scan = Scan::new(run, access, first_register, n_wanted).await?;
        scan.begin(run, n_wanted).await?;
        if let Some(n_wanted @ 2..) =
            n_wanted.filter(|_| scan.streams.iter().any(Stream::needs_fetches))
        {
            Box::pin(scan.fetch_first(run, n_wanted)).await?;
        }
        Ok(scan)
    }

    /// Fetches the rows of the first entries of a merge, with one request for each shard.
    async fn fetch_first(&mut self, run: &mut Run<'_>, n_wanted: usize) -> Result<(), Halt> {
        let mut order = Vec::new();
        for (position, stream) in self.streams.iter().enumerate() {
            for entry in &stream.rows {
                order.push((stream.key_of(run, &self.access.table, entry)?, position));
            }
        }
        order.sort();
        if self.streams[0].is_backward() {
            order.reverse();
        }
        for (position, stream) in self.streams.iter_mut().enumerate() {
            let n_own = order.iter().take(n_wanted).filter(|it| it.1 == position).count();
            let keys = Vec::from_iter(stream.rows.iter().take(n_own).map(|it| it.key.clone()));
            if !keys.is_empty() {
                stream.fetch(run, self.access, keys).await?;
            }
        }
        Ok(())
    }

    /// Reads the first pages. A short merge uses few of their rows, so it begins with index entries
    /// and fetches only the rows that it needs, unless each fetch would be a round trip.
    async fn begin(&mut self, run: &mut Run<'_>, n_wanted: Option<usize>) -> Result<(), Halt> {
        if self.merges_entries()
            && n_wanted.is_some_and(|n_wanted| n_wanted <= FETCHED_ROWS_MAX)
            && !run.host.shard(self.streams[0].shard)?.is_remote()
        {
            self.streams.iter_mut().for_each(|stream| stream.reads_entries = true);
        }
        self.start(run).await
    }

    /// True if the scan merges several shards in the order of an index, and can read its entries.
    fn merges_entries(&self) -> bool {
        self.streams.len() > 1
            && matches!(&self.access.paths[..], [Path { index: Some(_), direction: Some(_), .. }])
            && is_countable(self.access)
    }

    /// True if the scan merges the shards of a hash table in the order of their row keys.
    fn merges_row_keys(&self) -> bool {
        self.streams.len() > 1
            && self.access.table.omits_slot
            && matches!(&self.access.paths[..], [Path { index: None, direction: Some(_), .. }])
            && is_countable(self.access)
    }

    /// Skips up to `n_max` first rows of a merge without reading them, and returns their number.
    ///
    /// Shards hold about equal parts. So the first shard passes a little less than its part, and
    /// the others count their keys up to the same key.
    async fn pass_counted(&mut self, run: &mut Run<'_>, n_max: usize) -> Result<usize, Halt> {
        let part = COUNT_KEYS_MAX.min(n_max / self.streams.len() * 7 / 8);
        // With uneven parts the count is wasted, and the rows must still be skipped after it.
        if part < SKIPPED_ROWS_MIN || run.work_left() < 3 * n_max {
            return Ok(0);
        }
        let Counted { n_keys, last } = self.count_keys(run, 0, None, part).await?;
        let mut n_passed = n_keys as usize;
        if n_passed < part {
            return Ok(0);
        }
        for at in 1..self.streams.len() {
            let limit = COUNT_KEYS_MAX.min(n_max - n_passed + 1);
            let n_keys = self.count_keys(run, at, Some(&last), limit).await?.n_keys as usize;
            if n_keys == limit {
                return Ok(0);
            }
            n_passed += n_keys;
        }
        self.streams.iter_mut().for_each(|stream| stream.skip_past(last.clone()));
        Ok(n_passed)
    }

    /// Skips the first rows of a merge by their index entries. Returns how many there were.
    async fn pass_merged(&mut self, run: &mut Run<'_>, n_max: usize) -> Result<usize, Halt> {
        let (access, first_register) = (self.access, self.first_register);
        let mut entries = Scan::new(run, access, first_register, Some(n_max)).await?;
        for (stream, own) in entries.streams.iter_mut().zip(&self.streams) {
            (stream.reads_entries, stream.unread) = (true, own.unread.clone());
            // Shards hold about equal parts, so two pages nearly always suffice.
            stream.page_rows =
                SCAN_ROWS_MAX.min(n_max / self.streams.len() * 9 / 16 + SKIPPED_ROWS_MIN / 2);
        }
        entries.page_growth = 1;
        entries.start(run).await?;
        let (mut n_passed, mut last) = (0, None);
        while n_passed < n_max
            && let Some(position) = entries.next_stream(run).await?
        {
            let stream = &mut entries.streams[position];
            (last, n_passed) = (stream.head.take(), n_passed + 1);
            stream.rows.pop_front();
        }
        if let Some(last) = last {
            self.streams.iter_mut().for_each(|stream| stream.skip_past(last.clone()));
        }
        Ok(n_passed)
    }

    /// Opens a scan after its first `offset` rows, which are not decoded.
    pub async fn open_after(
        run: &mut Run<'_>,
        access: &'p TableAccess,
        first_register: usize,
        (offset, n_wanted): (usize, Option<usize>),
    ) -> Result<Scan<'p>, Halt> {
        run.expect(offset)?;
        let mut scan = Scan::new(run, access, first_register, n_wanted).await?;
        let (mut n_left, mut n_wanted) = (offset, n_wanted);
        let is_single = scan.streams.len() == 1 && is_countable(access);
        if offset >= SKIPPED_ROWS_MIN
            && (is_single || scan.merges_entries() || scan.merges_row_keys())
        {
            if is_single {
                n_left -= scan.pass(run, 0, offset).await?;
            } else if scan.merges_row_keys() {
                while let n_passed @ 1.. = scan.pass_counted(run, n_left).await? {
                    n_left -= n_passed;
                }
            } else {
                n_left -= scan.pass_counted(run, offset).await?;
                n_left -= scan.pass_merged(run, n_left).await?;
            }
            n_wanted = n_wanted.map(|n_wanted| n_wanted - offset + n_left);
            let page_rows = first_page(&access.paths[0], n_wanted, scan.streams.len());
            scan.streams.iter_mut().for_each(|stream| stream.page_rows = page_rows);
        }
        scan.begin(run, n_wanted).await?;
        while n_left > 0 && scan.next_row(run).await?.is_some() {
            n_left -= 1;
        }
        Ok(scan)
    }

    /// Returns the number of rows without reading them, or `None` if the shards cannot count them.
    pub async fn count(
        run: &mut Run<'_>,
        access: &'p TableAccess,
        first_register: usize,
    ) -> Result<Option<usize>, Halt> {
        if !is_countable(access) {
            return Ok(None);
        }
        let (mut scan, mut n_rows) = (Scan::new(run, access, first_register, None).await?, 0);
        for position in 0..scan.streams.len() {
            n_rows += scan.pass(run, position, usize::MAX).await?;
        }
        Ok(Some(n_rows))
    }

    /// Has a shard pass up to `n_max` rows of a stream. Returns their number.
    async fn pass(&mut self, run: &mut Run<'_>, at: usize, n_max: usize) -> Result<usize, Halt> {
        let mut n_passed = 0;
        while n_passed < n_max && !self.streams[at].unread.is_empty() {
            let limit = COUNT_KEYS_MAX.min(n_max - n_passed);
            let Counted { n_keys, last } = self.count_keys(run, at, None, limit).await?;
            n_passed += n_keys as usize;
            if (n_keys as usize) < limit {
                self.streams[at].unread.clear()
            } else {
                self.streams[at].skip_past(last)
            }
        }
        Ok(n_passed)
    }

    /// Counts up to `limit` unread keys of a stream, up to and including the key `until`.
    async fn count_keys(
        &self,
        run: &mut Run<'_>,
        at: usize,
        until: Option<&Bytes>,
        limit: usize,
    ) -> Result<Counted, Halt> {
        let stream = &self.streams[at];
        let mut ranges = stream.unread.clone();
        if let Some(until) = until {
            cut(&mut ranges, &stream.edge(until.clone()), !stream.is_backward());
        }
        let (client, context) = run.reach(stream.shard).await?;
        run.charge_round_trip(&*client)?;
        // If this shortens the limit and the shard reaches it, `charge` fails below. The limit is
        // rounded, so that a host's cached answer still fits after slightly more work.
        let limit = limit.min((run.work_left().min(limit) + 1).next_power_of_two());
        let keys = Access::Count { index: stream.path.index, ranges };
        let rows = stream.scan(self.access, keys, limit).send(&*client, context).await?;
        let counted = Counted::from_rows(rows).filter(|it| it.n_keys <= limit as u64);
        let counted = counted.ok_or_else(|| Halt::internal("a shard has sent an invalid count"))?;
        run.count_read(self.first_register, counted.n_keys as usize);
        run.charge(counted.n_keys as usize)?;
        run.cooperate().await;
        Ok(counted)
    }

    /// Like `open`, without the first pages.
    pub async fn new(
        run: &mut Run<'_>,
        access: &'p TableAccess,
        first_register: usize,
        n_wanted: Option<usize>,
    ) -> Result<Scan<'p>, Halt> {
        let mut streams = Vec::new();
        for path in &access.paths {
            let mut ranges = run.ranges(access, path).await?;
            if let Some((_, only)) = run.options.part.filter(|(step, _)| *step == first_register) {
                ranges.retain(|shard, _| *shard == only);
            }
            let page_rows = first_page(path, n_wanted, ranges.len());
            let mut search = match &path.terms {
                Some((plan, values)) => {
                    Box::pin(run.term_search(&access.table, plan, values)).await?
                }
                None => TermSearch::default(),
            };
            search.is_exact &= access.columns_after_search.is_some();
            streams.extend(ranges.into_iter().map(|(shard, unread)| Stream {
                path,
                shard,
                unread,
                skips: path.n_skipped > 0,
                page_rows,
                rows: VecDeque::new(),
                reads_entries: path.is_index_only,
                fetched: VecDeque::new(),
                head: None,
                search: search.clone(),
            }));
        }
        Ok(Scan { access, first_register, streams, seen: HashSet::new(), page_growth: PAGE_GROWTH })
    }

    /// Reads the first pages of new scans, with one request to each shard.
    pub async fn start_all(run: &mut Run<'_>, scans: &mut [Scan<'_>]) -> Result<(), Halt> {
        let mut shards = BTreeMap::new();
        for (number, scan) in scans.iter().enumerate() {
            for (at, stream) in scan.streams.iter().enumerate().filter(|it| it.1.needs_page()) {
                let new = || (SkippedColumns::ALL, Vec::new(), Vec::new());
                let (skipped, reads, streams) = shards.entry(stream.shard).or_insert_with(new);
                *skipped = stream.without_read_columns(scan.access, *skipped);
                reads.push(stream.next_read(scan.access)?);
                streams.push((number, at));
            }
        }
        let (mut requests, mut readers) = (Vec::new(), Vec::new());
        for (shard, (skipped_columns, reads, streams)) in shards {
            let (client, context) = run.reach(shard).await?;
            if requests.is_empty() {
                run.charge_round_trip(&*client)?;
            }
            let context = RequestContext { skipped_columns, ..context };
            requests.push(async move { client.read_all(ReadAllRequest { context, reads }).await });
            readers.push(streams);
        }
        for (streams, pages) in readers.into_iter().zip(try_join_all(requests).await?) {
            if pages.len() != streams.len() {
                return Err(Halt::internal("a shard has not answered each read of a request"));
            }
            for ((number, at), page) in streams.into_iter().zip(pages) {
                scans[number].accept(run, at, page)?;
            }
        }
        Ok(())
    }

    async fn start(&mut self, run: &mut Run<'_>) -> Result<(), Halt> {
        match &self.streams[..] {
            [only] if only.needs_page() => self.refill(run, 0).await,
            [] | [_] => Ok(()),
            _ => Box::pin(self.fill_all(run)).await,
        }
    }

    async fn fill_all(&mut self, run: &mut Run<'_>) -> Result<(), Halt> {
        let mut reached = Vec::with_capacity(self.streams.len());
        for stream in &self.streams {
            reached.push(run.reach(stream.shard).await?);
        }
        run.charge_round_trip(&*reached[0].0)?;
        let mut reads = Vec::with_capacity(reached.len());
        for (stream, (client, context)) in self.streams.iter().zip(&reached) {
            reads.push(stream.read(self.access, &**client, context.clone()));
        }
        for (position, page) in try_join_all(reads).await?.into_iter().enumerate() {
            self.accept(run, position, page)?;
        }
        Ok(())
    }

    async fn refill(&mut self, run: &mut Run<'_>, position: usize) -> Result<(), Halt> {
        let stream = &mut self.streams[position];
        // A filter may make the scan long, and then pages of rows are cheaper than single fetches.
        if stream.page_rows > FETCHED_ROWS_MAX && self.page_growth > 1 {
            stream.reads_entries = stream.path.is_index_only;
        }
        let (client, context) = run.reach(stream.shard).await?;
        run.charge_round_trip(&*client)?;
        let page = stream.read(self.access, &*client, context).await?;
        self.accept(run, position, page)
    }

    /// Stores a page, and removes its part from the stream's ranges.
    fn accept(&mut self, run: &mut Run<'_>, at: usize, page: Vec<StoredRow>) -> Result<(), Halt> {
        let stream = &mut self.streams[at];
        // A row of an index costs a second lookup.
        let row_work = match (stream.path.index, stream.reads_entries) {
            (Some(_), true) => 1,
            (None, _) if stream.search.clauses.is_empty() => 2,
            _ => 4,
        };
        let n_bytes: usize = page.iter().map(|row| row.value.len()).sum();
        run.count_read(self.first_register, page.len());
        run.charge(page.len() * row_work + n_bytes / BYTES_PER_UNIT)?;
        if stream.path.merges_slots {
            run.charge(SLOTS_WORK / self.access.shards.len())?;
        }
        match page.last().filter(|_| page.len() >= stream.page_rows) {
            _ if stream.path.is_points => drop(stream.unread.drain(stream.next_points())),
            // The skipped columns have many values. DataFusion reads the rest faster, but it would
            // also read all vectors of a search.
            Some(_) if stream.skips && !run.has_search => return Err(Halt::TooLarge),
            Some(last) if stream.skips => {
                (stream.skips, stream.unread) =
                    (false, key::storage_ranges(self.access.table.storage));
                stream.skip_past(last.key.clone());
            }
            Some(last) => stream.skip_past(stream.key_of(run, &self.access.table, last)?),
            None => stream.unread.clear(),
        }
        stream.page_rows = SCAN_ROWS_MAX.min(stream.page_rows * self.page_growth);
        stream.rows = page.into();
        Ok(())
    }

    /// True if all rows satisfy the conditions that have `Expr::is_searched`.
    pub fn is_exact_search(&self) -> bool {
        self.streams.first().is_some_and(|it| it.search.is_exact)
    }

    /// Puts the next row into the registers. Returns false at the end.
    pub async fn load(&mut self, run: &mut Run<'_>) -> Result<bool, Halt> {
        let Some((position, mut stored)) = self.next_row(run).await? else { return Ok(false) };
        let (access, stream) = (self.access, &mut self.streams[position]);
        let path = stream.path;
        if run.ordering_step == Some(self.first_register) {
            run.scanned_key = stream.key_of(run, &access.table, &stored)?;
        }
        if stream.needs_fetches() {
            if stream.fetched.is_empty() {
                Box::pin(stream.fetch(run, access, vec![stored.key])).await?;
            }
            stored = stream.fetched.pop_front().ok_or(Halt::Invalid)?;
        }
        let registers = &mut run.registers[self.first_register..];
        load_identity(access, &stored, registers);
        match path.index.filter(|_| path.is_index_only) {
            Some(index) => decode_entry(access, path, index, &stored, registers)?,
            None => run.decode(
                &access.table,
                self.first_register,
                (&stored.value, stream.columns(access)),
            )?,
        }
        Ok(true)
    }

    /// Returns the next row or entry, with the position of its stream.
    async fn next_row(&mut self, run: &mut Run<'_>) -> Result<Option<(usize, StoredRow)>, Halt> {
        while let Some(position) = self.next_stream(run).await? {
            let stream = &mut self.streams[position];
            let Some(stored) = stream.rows.pop_front() else { continue };
            stream.head = None;
            if self.access.paths.len() == 1 || self.seen.insert(stored.key.clone()) {
                return Ok(Some((position, stored)));
            }
        }
        Ok(None)
    }

    /// Returns the position of the stream that has the next row.
    async fn next_stream(&mut self, run: &mut Run<'_>) -> Result<Option<usize>, Halt> {
        let direction = self.access.paths[0].direction.filter(|_| self.streams.len() > 1);
        let mut best: Option<usize> = None;
        for position in 0..self.streams.len() {
            while self.streams[position].needs_page() {
                Box::pin(self.refill(run, position)).await?;
            }
            let stream = &mut self.streams[position];
            let Some(first) = stream.rows.front() else { continue };
            let Some(direction) = direction else { return Ok(Some(position)) };
            if stream.head.is_none() {
                stream.head = Some(stream.key_of(run, &self.access.table, first)?);
            }
            let is_before = |best: usize| {
                let order = self.streams[position].head.cmp(&self.streams[best].head);
                if direction == Direction::Forward { order.is_lt() } else { order.is_gt() }
            };
            if best.is_none_or(is_before) {
                best = Some(position);
            }
        }
        Ok(best)
    }
}

impl Stream<'_> {
    /// Returns the positions of the columns that are read from the rows.
    fn columns<'a>(&self, access: &'a TableAccess) -> &'a [usize] {
        access
            .columns_after_search
            .as_ref()
            .filter(|_| self.search.is_exact)
            .unwrap_or(&access.columns)
    }

    fn needs_fetches(&self) -> bool {
        self.reads_entries && !self.path.is_index_only
    }

    /// Reads the rows of index entries into `fetched`.
    async fn fetch(
        &mut self,
        run: &mut Run<'_>,
        access: &TableAccess,
        keys: Vec<Bytes>,
    ) -> Result<(), Halt> {
        let (client, mut context) = run.reach(self.shard).await?;
        context.skipped_columns = SkippedColumns::ALL.except(access.columns.iter().copied());
        for found in client.get(GetRequest { context, table: access.table.clone(), keys }).await? {
            let stored =
                found.ok_or_else(|| Halt::internal("an index has an entry without a row"))?;
            run.charge(stored.value.len() / BYTES_PER_UNIT)?;
            self.fetched.push_back(stored);
        }
        Ok(())
    }

    fn needs_page(&self) -> bool {
        self.rows.is_empty() && !self.unread.is_empty()
    }

    fn is_backward(&self) -> bool {
        self.path.direction == Some(Direction::Backward)
    }

    /// Returns the positions in `unread` of the keys that the next page of points contains.
    fn next_points(&self) -> Range<usize> {
        let (n_unread, n_keys) = (self.unread.len(), self.page_rows.min(self.unread.len()));
        if self.is_backward() { n_unread - n_keys..n_unread } else { 0..n_keys }
    }

    /// Requests the next page.
    async fn read(
        &self,
        access: &TableAccess,
        client: &dyn ShardClient,
        mut context: RequestContext,
    ) -> Result<Vec<StoredRow>, Halt> {
        context.skipped_columns = self.without_read_columns(access, SkippedColumns::ALL);
        Ok(self.next_read(access)?.send(client, context).await?)
    }

    fn without_read_columns(&self, access: &TableAccess, all: SkippedColumns) -> SkippedColumns {
        // `key_of` computes the index entry of a row.
        let indexed =
            self.path.index.into_iter().flat_map(|at| access.table.indexes[at].input_columns());
        all.except(self.columns(access).iter().copied()).except(indexed)
    }

    fn next_read(&self, access: &TableAccess) -> Result<RowRead, Halt> {
        if self.skips && self.unread.len() > SKIP_RANGES_MAX {
            return Err(Halt::TooLarge);
        }
        if self.path.is_points {
            let points = self.unread[self.next_points()].iter();
            let mut keys: Vec<Bytes> = points.map(|(key, _)| key.clone()).collect();
            if self.is_backward() {
                keys.reverse();
            }
            return Ok(RowRead::Get { table: access.table.clone(), keys });
        }
        let ranges = self.unread.clone();
        let keys = match self.path.index {
            None if self.skips => Access::KeySkips { columns: self.path.n_skipped, ranges },
            None if self.path.merges_slots => Access::AcrossSlots(ranges),
            None if let Some((plan, _)) = &self.path.terms => {
                let TermSearch { clauses, is_exact } = self.search.clone();
                Access::Terms { index: plan.index, clauses, ranges, is_exact }
            }
            None => Access::KeyRanges(ranges),
            Some(index) if self.reads_entries => Access::IndexEntries { index, ranges },
            Some(index) => Access::IndexRanges { index, ranges },
        };
        Ok(self.scan(access, keys, self.page_rows))
    }

    fn scan(&self, access: &TableAccess, keys: Access, limit: usize) -> RowRead {
        let spec = ScanSpec {
            table: access.table.clone(),
            // Any other access returns whole rows.
            columns: if self.search.is_exact { self.columns(access).to_vec() } else { Vec::new() },
            with_identity: access.needs_identity || !self.search.is_exact,
            access: keys,
            limit: Some(limit),
            batch_rows: limit,
        };
        RowRead::Scan { spec, reverse: self.is_backward() }
    }

    /// Returns the key under which the stream has found a row.
    fn key_of(
        &self,
        run: &Run<'_>,
        table: &TableDescriptor,
        stored: &StoredRow,
    ) -> Result<Bytes, Halt> {
        if self.path.merges_slots {
            return Ok(key::without_slot(&stored.key));
        }
        let Some(index) = self.path.index else { return Ok(stored.key.clone()) };
        if self.reads_entries {
            let (entry, _) = key::split_entry(&table.indexes[index], &stored.value)?;
            return Ok(stored.value.slice_ref(entry));
        }
        let row = apart::decode(
            table,
            &stored.value,
            SkippedColumns::ALL.except(table.indexes[index].input_columns()),
        )?;
        let entry =
            scalar::index_entry(table, &table.indexes[index], &row, &stored.key, &run.eval)?;
        let missing = || Halt::internal("a partial index has an entry of a row that it excludes");
        Ok(entry.ok_or_else(missing)?.0)
    }

    /// Returns the bound between a key and those that the stream reads after it.
    fn edge(&self, last: Bytes) -> Bytes {
        if self.is_backward() { last } else { Bytes::from([&last[..], &[0]].concat()) }
    }

    /// Removes the keys up to and including `last` from the unread ranges.
    fn skip_past(&mut self, last: Bytes) {
        let (edge, is_backward) = (self.edge(last), self.is_backward());
        cut(&mut self.unread, &edge, is_backward);
    }
}

/// Keeps the keys below `edge`, or the others.
fn cut(ranges: &mut Ranges, edge: &Bytes, keeps_lower: bool) {
    ranges.retain_mut(|(start, end)| {
        if keeps_lower && *end > *edge {
            *end = edge.clone();
        } else if !keeps_lower && *start < *edge {
            *start = edge.clone();
        }
        start < end
    });
}

/// Returns the size of the first page on each of `n_shards` shards.
fn first_page(path: &Path, n_wanted: Option<usize>, n_shards: usize) -> usize {
    let n_rows = match n_wanted.map(|n_wanted| n_wanted.min(u32::MAX as usize)) {
        _ if path.n_skipped > 0 => SMALL_TABLE_ROWS,
        None => FIRST_PAGE_ROWS,
        Some(n_wanted) if n_shards <= 1 => n_wanted,
        // Another page would repeat the seek in every slot.
        Some(n_wanted) if path.merges_slots => n_wanted.min(n_wanted / n_shards * 5 / 4 + 32),
        // Shards hold about equal parts, and the one with more is asked again.
        Some(n_wanted) => n_wanted.min(n_wanted / n_shards * 3 / 2 + 3),
    };
    n_rows.clamp(1, SCAN_ROWS_MAX)
}

/// True if `Access::Count` finds exactly the rows of a step.
fn is_countable(access: &TableAccess) -> bool {
    matches!(
        &access.paths[..],
        [Path { n_skipped: 0, merges_slots: false, is_points: false, terms: None, .. }]
    ) && access.table.ttl.is_none()
        && is_spoken_by_all(Access::LATER_VARIANTS_SINCE)
}

/// Writes the columns that the statement reads from an index entry into the table's registers.
fn decode_entry(
    access: &TableAccess,
    path: &Path,
    index: usize,
    stored: &StoredRow,
    registers: &mut [Datum],
) -> Result<(), Halt> {
    let table = &*access.table;
    let index = &table.indexes[index];
    let (entry, value) = key::split_entry(index, &stored.value)?;
    if !index.included.is_empty() {
        for (position, bytes) in index.included.iter().zip(key::included_values(index, value)?) {
            if access.columns.contains(position) {
                let ty = table.columns[*position].ty.ty;
                registers[*position] =
                    bytes.map_or(Ok(Datum::Null), |it| row::read_value(it, ty))?;
            }
        }
    }
    // An included value is exact, but the key of a numeric has lost its scale.
    let is_wanted = |at: &usize| access.columns.contains(at) && !index.included.contains(at);
    let mut entry = &entry[key::entry_header(table, index)..];
    for (column, (ty, order)) in index.columns.iter().zip(&path.columns) {
        let target = column.column.filter(is_wanted).map(|at| &mut registers[at]);
        key::take_datum(&mut entry, *ty, *order, target)?;
    }
    let is_indexed = |at: &usize| index.columns.iter().any(|column| column.column == Some(*at));
    if !access.columns.iter().all(is_indexed) {
        key::decode_row_key(
            table,
            &stored.key,
            &key::row_key_columns(table),
            is_wanted,
            registers,
        )?;
    }
    Ok(())
}
