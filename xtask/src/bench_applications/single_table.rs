//! Point selects, range reads and writes on one table, in the style of sysbench's OLTP scripts.
//!
//! The key is an `int` and its parameters are `bigint`, as many drivers send them.

use anyhow::{Result, ensure};

use super::{
    clients::{Session, integer},
    servers::{Placement, Side},
};

const BIGINT: u32 = 20;
const VARCHAR: u32 = 1043;

/// Point selects of one read-only or read-write transaction.
const POINT_SELECTS: usize = 10;
/// Rows of each range read.
const RANGE_ROWS: u64 = 100;

const RANGE_READS: [&str; 4] = [
    "SELECT body FROM records WHERE id BETWEEN $1 AND $2",
    "SELECT sum(score) FROM records WHERE id BETWEEN $1 AND $2",
    "SELECT body FROM records WHERE id BETWEEN $1 AND $2 ORDER BY body",
    "SELECT DISTINCT body FROM records WHERE id BETWEEN $1 AND $2 ORDER BY body",
];

pub struct SingleTable {
    pub n_rows: u64,
}

impl SingleTable {
    pub fn load(&self, side: &Side, placement: Placement) -> Result<()> {
        let (n_rows, with) = (self.n_rows, side.with_clause(placement, "shard_by = 'hash(id)'"));
        side.execute(&[
            "DROP TABLE IF EXISTS records",
            &format!(
                "CREATE TABLE records (id int PRIMARY KEY, score int NOT NULL, \
                 body char(120) NOT NULL, filler char(60) NOT NULL) {with}"
            ),
            &format!(
                "INSERT INTO records SELECT i, i::bigint * 7919 % {n_rows}, \
                 md5('a' || i) || md5('b' || i) || md5('c' || i) || left(md5('d' || i), 23), \
                 md5('e' || i) || left(md5('f' || i), 27) FROM generate_series(1, {n_rows}) i"
            ),
            "CREATE INDEX ON records (score)",
            "VACUUM ANALYZE records",
        ])
    }

    pub fn point_select(&self, session: &mut Session) -> Result<()> {
        let id = session.random(1, self.n_rows);
        let reply =
            session.run_typed("SELECT body FROM records WHERE id = $1", &[BIGINT], &[&id])?;
        ensure!(reply.n_rows() == 1, "the point select of {id} returned {}", reply.tag);
        Ok(())
    }

    pub fn read_only(&self, session: &mut Session) -> Result<()> {
        session.run("BEGIN", &[])?;
        self.reads(session)?;
        session.run("COMMIT", &[]).map(drop)
    }

    pub fn read_write(&self, session: &mut Session) -> Result<()> {
        session.run("BEGIN", &[])?;
        self.reads(session)?;
        self.writes(session)?;
        session.run("COMMIT", &[]).map(drop)
    }

    /// Fails if the writes have lost or duplicated a row.
    pub fn check(&self, side: &Side) -> Result<()> {
        let n_rows = integer(&side.connect()?.simple("SELECT count(*) FROM records")?, 0)?;
        ensure!(n_rows == self.n_rows, "{} has {n_rows} of {} rows", side.name, self.n_rows);
        Ok(())
    }

    fn reads(&self, session: &mut Session) -> Result<()> {
        (0..POINT_SELECTS).try_for_each(|_| self.point_select(session))?;
        for sql in RANGE_READS {
            let first = session.random(1, self.n_rows);
            let last = first + RANGE_ROWS - 1;
            let reply = session.run_typed(sql, &[BIGINT, BIGINT], &[&first, &last])?;
            ensure!(reply.n_rows() > 0, "a range read returned no row: {sql}");
        }
        Ok(())
    }

    /// Updates an indexed and a plain column, then deletes a row and inserts it again.
    fn writes(&self, session: &mut Session) -> Result<()> {
        let [indexed, plain, replaced, score] = [(); 4].map(|()| session.random(1, self.n_rows));
        let (body, filler) = (random_text(session, 119), random_text(session, 59));
        let sql = "UPDATE records SET score = score + 1 WHERE id = $1";
        session.run_typed(sql, &[BIGINT], &[&indexed])?;
        let sql = "UPDATE records SET body = $1 WHERE id = $2";
        session.run_typed(sql, &[VARCHAR, BIGINT], &[&body, &plain])?;
        let deleted =
            session.run_typed("DELETE FROM records WHERE id = $1", &[BIGINT], &[&replaced])?;
        // No row is deleted if another client replaced it while this client waited for the lock.
        if deleted.n_rows() == 1 {
            session.run_typed(
                "INSERT INTO records VALUES ($1, $2, $3, $4)",
                &[BIGINT, BIGINT, VARCHAR, VARCHAR],
                &[&replaced, &score, &body, &filler],
            )?;
        }
        Ok(())
    }
}

fn random_text(session: &mut Session, length: usize) -> String {
    let mut text = String::new();
    while text.len() < length {
        text += &format!("{:x}", session.random(1, u64::MAX));
    }
    text.truncate(length);
    text
}
