//! Reads and writes one large object: its row, and the pages of its content.

use std::sync::LazyLock;

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    Datum, Oid,
    SqlType::{self, Bytea, Int4, Int8},
    client::Row,
    value::ArrayValue,
};

use super::tables::{self, Statement, run};
use crate::session::Session;

/// As in PostgreSQL, because queries of `pg_largeobject` compute offsets from it.
const PAGE_BYTES: i64 = 2048;
const SIZE_MAX: i64 = i32::MAX as i64 * PAGE_BYTES;
/// For one call. A gateway holds the result in memory.
const READ_BYTES_MAX: i64 = 256 << 20;
/// The numbers of pages that one INSERT can have. libpq writes four pages at a time.
const BATCHES: [usize; 4] = [128, 16, 4, 1];

const OID: SqlType = SqlType::Oid;
const OIDS: SqlType = SqlType::Array(&SqlType::Oid);

const FIND: Statement = Statement(
    "SELECT owner, readers, writers, size, version FROM pg_toast.large_objects WHERE id = $1",
    &[OID],
);
const LOCK: Statement = Statement(
    "SELECT owner, readers, writers, size, version FROM pg_toast.large_objects WHERE id = $1 FOR UPDATE",
    &[OID],
);
const INSERT: Statement = Statement(
    "INSERT INTO pg_toast.large_objects VALUES ($1, $2, NULL, NULL, 0, $3) ON CONFLICT DO NOTHING RETURNING id",
    &[OID, OID, Int8],
);
const STORE: Statement = Statement(
    "UPDATE pg_toast.large_objects SET owner = $2, readers = $3, writers = $4, size = $5, version = $6 WHERE id = $1",
    &[OID, OID, OIDS, OIDS, Int8, Int8],
);
const DELETE: Statement = Statement("DELETE FROM pg_toast.large_objects WHERE id = $1", &[OID]);
const READ_PAGES: Statement = Statement(
    "SELECT page, data FROM pg_toast.large_object_pages WHERE id = $1 AND page BETWEEN $2 AND $3",
    &[OID, Int4, Int4],
);
const DELETE_PAGES: Statement = Statement(
    "DELETE FROM pg_toast.large_object_pages WHERE id = $1 AND page BETWEEN $2 AND $3",
    &[OID, Int4, Int4],
);

/// An INSERT for each of `BATCHES`. With an array, the planner would print the pages in each plan.
static INSERT_PAGES: LazyLock<[(String, Vec<SqlType>); BATCHES.len()]> = LazyLock::new(|| {
    BATCHES.map(|n_pages| {
        let rows = (1..=n_pages).map(|n| format!("($1, ${}, ${})", 2 * n, 2 * n + 1));
        let sql = format!(
            "INSERT INTO pg_toast.large_object_pages VALUES {}",
            Vec::from_iter(rows).join(", ")
        );
        (sql, [vec![OID], [Int4, Bytea].repeat(n_pages)].concat())
    })
});

/// The row of a large object.
#[derive(Clone, Debug)]
pub(super) struct LargeObject {
    pub id: u32,
    pub owner: Oid,
    /// The roles with SELECT, and those with UPDATE. `None` means the owner alone.
    pub grantees: Option<[Vec<Oid>; 2]>,
    pub size: i64,
    pub version: i64,
}

/// A position in `LargeObject::grantees`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Privilege {
    Select,
    Update,
}

pub(super) fn invalid(message: String) -> PgError {
    PgError::new(SqlState("22023"), message)
}

/// Returns a position or a size, if an object can have it.
pub(super) fn checked_offset(what: &str, offset: i64) -> Result<i64, PgError> {
    match offset {
        0..=SIZE_MAX => Ok(offset),
        _ => Err(invalid(format!("invalid large object {what}: {offset}"))),
    }
}

/// Returns the version that the session's transaction gives the objects that it changes.
pub(super) fn own_version(session: &mut Session) -> i64 {
    super::state(session).version
}

fn page_of(offset: i64) -> Datum {
    Datum::Int4(i32::try_from(offset / PAGE_BYTES).unwrap_or(i32::MAX))
}

fn array(element: SqlType, values: impl Iterator<Item = Datum>) -> Datum {
    Datum::Array(Box::new(ArrayValue::flat(element, values.collect())))
}

fn length(n_bytes: i64) -> usize {
    usize::try_from(n_bytes).unwrap_or(0)
}

impl LargeObject {
    fn of_row(id: u32, row: Option<Row>) -> Result<LargeObject, PgError> {
        let missing = || {
            PgError::new(SqlState::UNDEFINED_OBJECT, format!("large object {id} does not exist"))
        };
        let [Datum::Oid(owner), readers, writers, Datum::Int8(size), Datum::Int8(version)] =
            &row.ok_or_else(missing)?[..]
        else {
            return Err(PgError::internal("the table of large objects has other columns"));
        };
        let roles = |list: &Datum| {
            let Datum::Array(list) = list else { return None };
            let role = |it: &Datum| if let Datum::Oid(role) = it { Some(Oid(*role)) } else { None };
            Some(Vec::from_iter(list.elements.iter().filter_map(role)))
        };
        let grantees = roles(readers).zip(roles(writers)).map(Into::into);
        Ok(LargeObject { id, owner: Oid(*owner), grantees, size: *size, version: *version })
    }

    pub async fn find(session: &mut Session, id: u32) -> Result<LargeObject, PgError> {
        LargeObject::of_row(id, run(session, &FIND, vec![Datum::Oid(id)]).await?.pop())
    }

    /// Finds an object, and blocks its other writers until the transaction ends.
    pub async fn lock(session: &mut Session, id: u32) -> Result<LargeObject, PgError> {
        LargeObject::of_row(id, run(session, &LOCK, vec![Datum::Oid(id)]).await?.pop())
    }

    /// Creates an empty object. With the ID 0, it gets a free one.
    pub async fn create(session: &mut Session, wanted: u32) -> Result<LargeObject, PgError> {
        tables::create(session).await?;
        let (owner, version) = (session.settings.current_role(), own_version(session));
        loop {
            // Random IDs need no counter that gateways share. Some drivers read an ID as signed.
            let random = || rand::random_range(Oid::FIRST_USER.0..1 << 31);
            let id = if wanted == 0 { random() } else { wanted };
            let row = vec![Datum::Oid(id), Datum::Oid(owner.0), Datum::Int8(version)];
            if !run(session, &INSERT, row).await?.is_empty() {
                return Ok(LargeObject { id, owner, grantees: None, size: 0, version });
            } else if wanted != 0 || !tables::exist(session) {
                return Err(PgError::new(
                    SqlState("23505"),
                    format!("large object {id} already exists"),
                ));
            }
        }
    }

    pub fn require(&self, session: &Session, privilege: Privilege) -> Result<(), PgError> {
        let catalog = session.catalog();
        let authority = catalog.authority(session.settings.current_role());
        let roles = self
            .grantees
            .as_ref()
            .map_or(std::slice::from_ref(&self.owner), |it| &it[privilege as usize]);
        if authority.is_superuser || roles.iter().any(|it| authority.acts_as(*it)) {
            return Ok(());
        }
        Err(PgError::new(
            SqlState("42501"),
            format!("permission denied for large object {}", self.id),
        ))
    }

    pub fn require_owner(&self, session: &Session) -> Result<(), PgError> {
        match session.catalog().authority(session.settings.current_role()).acts_as(self.owner) {
            true => Ok(()),
            false => Err(PgError::new(
                SqlState("42501"),
                format!("must be owner of large object {}", self.id),
            )),
        }
    }

    /// Stores the row of a locked object.
    pub async fn store(&self, session: &mut Session) -> Result<(), PgError> {
        let roles = |at: usize| {
            let list = self.grantees.as_ref().map(|it| it[at].iter().map(|it| Datum::Oid(it.0)));
            list.map_or(Datum::Null, |it| array(OID, it))
        };
        let (id, owner) = (Datum::Oid(self.id), Datum::Oid(self.owner.0));
        let row =
            vec![id, owner, roles(0), roles(1), Datum::Int8(self.size), Datum::Int8(self.version)];
        run(session, &STORE, row).await.map(drop)
    }

    pub async fn delete(self, session: &mut Session) -> Result<(), PgError> {
        self.delete_pages(session, 0, SIZE_MAX).await?;
        run(session, &DELETE, vec![Datum::Oid(self.id)]).await.map(drop)
    }

    /// Returns up to `n_bytes` from an offset. Bytes that were never written are zero. The result
    /// is valid only if the object has kept its version meanwhile.
    pub async fn read(
        &self,
        session: &mut Session,
        start: i64,
        n_bytes: i64,
    ) -> Result<Vec<u8>, PgError> {
        let n_bytes = n_bytes.min(self.size - start);
        if n_bytes <= 0 {
            return Ok(Vec::new());
        } else if n_bytes > READ_BYTES_MAX {
            return Err(PgError::new(
                SqlState::PROGRAM_LIMIT_EXCEEDED,
                "large object read request is too large",
            )
            .with_hint(format!("Read at most {} MB with one call.", READ_BYTES_MAX >> 20)));
        }
        let mut bytes = vec![0; length(n_bytes)];
        let range = vec![Datum::Oid(self.id), page_of(start), page_of(start + n_bytes - 1)];
        for row in run(session, &READ_PAGES, range).await? {
            let [Datum::Int4(page), Datum::Bytea(data)] = &row[..] else { continue };
            let offset = i64::from(*page) * PAGE_BYTES - start;
            let (from, to) =
                (data.get(length(-offset)..).unwrap_or_default(), &mut bytes[length(offset)..]);
            let n = from.len().min(to.len());
            to[..n].copy_from_slice(&from[..n]);
        }
        Ok(bytes)
    }

    /// Writes to a locked object.
    pub async fn write(
        &mut self,
        session: &mut Session,
        start: i64,
        bytes: &[u8],
    ) -> Result<(), PgError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let end = checked_offset("write request size", start.saturating_add(bytes.len() as i64))?;
        // The first and the last page keep their other bytes.
        let first = start - start % PAGE_BYTES;
        let mut pages = self.read(session, first, start - first).await?;
        pages.resize(length(start - first), 0);
        pages.extend_from_slice(bytes);
        pages.extend(self.read(session, end, (PAGE_BYTES - end % PAGE_BYTES) % PAGE_BYTES).await?);
        self.delete_pages(session, first, end - 1).await?;
        self.write_pages(session, first, &pages).await?;
        (self.size, self.version) = (self.size.max(end), own_version(session));
        self.store(session).await
    }

    /// Deletes the pages from the one with the first offset to the one with the last.
    async fn delete_pages(
        &self,
        session: &mut Session,
        first: i64,
        last: i64,
    ) -> Result<(), PgError> {
        if first < self.size {
            run(session, &DELETE_PAGES, vec![Datum::Oid(self.id), page_of(first), page_of(last)])
                .await?;
        }
        Ok(())
    }

    async fn write_pages(
        &self,
        session: &mut Session,
        mut start: i64,
        bytes: &[u8],
    ) -> Result<(), PgError> {
        let mut pages = bytes.chunks(length(PAGE_BYTES));
        for (n_pages, (sql, types)) in BATCHES.into_iter().zip(&*INSERT_PAGES) {
            while pages.len() >= n_pages {
                let mut values = vec![Datum::Oid(self.id)];
                for page in pages.by_ref().take(n_pages) {
                    values.extend([page_of(start), Datum::Bytea(page.into())]);
                    start += PAGE_BYTES;
                }
                run(session, &Statement(sql, types), values).await?;
            }
        }
        Ok(())
    }

    /// Shortens or extends a locked object.
    pub async fn truncate(&mut self, session: &mut Session, size: i64) -> Result<(), PgError> {
        let last = checked_offset("truncation target", size)? - size % PAGE_BYTES;
        let mut kept = self.read(session, last, size - last).await?;
        kept.resize(length(size - last), 0);
        self.delete_pages(session, last, SIZE_MAX).await?;
        self.write_pages(session, last, &kept).await?;
        (self.size, self.version) = (size, own_version(session));
        self.store(session).await
    }
}
