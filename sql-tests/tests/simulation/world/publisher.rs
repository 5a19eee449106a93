//! A model of a PostgreSQL publisher with one slot. It answers only the commands of a subscription.
//!
//! Like the real one, it discards the transactions that the subscriber has confirmed.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    io,
    pin::Pin,
    task::{Context, Poll, Waker},
};

use bytes::{Buf, BufMut, BytesMut};
use cortex_pg_client::{Socket, format_lsn, parse_lsn};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::random;

/// The published tables. They have the same columns, of which the first identifies a row.
pub const TABLES: [&str; 2] = ["subscribed", "subscribed_log"];
const COLUMNS: [&str; 4] = ["id", "tenant", "n", "kept"];

pub type Row = [u64; COLUMNS.len()];

/// The rows of each table, by their first column.
pub type Rows = [BTreeMap<u64, Row>; TABLES.len()];

pub enum Change {
    Insert(usize, Row),
    /// An update of the first table. It omits the last column, as if that were a large value.
    Update {
        old_id: u64,
        new: Row,
    },
    Delete(u64),
    Truncate,
}

struct Transaction {
    commit_lsn: u64,
    messages: Vec<(u64, Vec<u8>)>,
}

#[derive(Default)]
struct Publisher {
    rows: Rows,
    log: Vec<Transaction>,
    confirmed: u64,
    readers: Vec<Waker>,
}

impl Publisher {
    fn end_lsn(&self) -> u64 {
        self.log.last().map_or(0, |it| it.commit_lsn) + 1
    }
}

thread_local! {
    static PUBLISHER: RefCell<Publisher> = RefCell::default();
}

pub fn rows() -> Rows {
    PUBLISHER.with_borrow(|it| it.rows.clone())
}

pub fn is_confirmed() -> bool {
    PUBLISHER.with_borrow(|it| it.confirmed >= it.end_lsn())
}

fn put_tuple(out: &mut Vec<u8>, tag: u8, values: &[u64], other: u8) {
    out.push(tag);
    out.put_u16(COLUMNS.len() as u16);
    for text in values.iter().map(u64::to_string) {
        out.push(b't');
        out.put_u32(text.len() as u32);
        out.extend(text.bytes());
    }
    out.extend(std::iter::repeat_n(other, COLUMNS.len() - values.len()));
}

/// Applies a change to the rows, and returns its message.
fn apply(rows: &mut Rows, change: Change) -> Vec<u8> {
    let mut out = Vec::new();
    match change {
        Change::Insert(table, row) => {
            out.extend([b'I', 0, 0, 0, table as u8]);
            put_tuple(&mut out, b'N', &row, b'n');
            rows[table].insert(row[0], row);
        }
        Change::Update { old_id, new } => {
            out.extend([b'U', 0, 0, 0, 0]);
            if old_id != new[0] {
                put_tuple(&mut out, b'K', &[old_id], b'n');
            }
            put_tuple(&mut out, b'N', &new[..COLUMNS.len() - 1], b'u');
            rows[0].remove(&old_id);
            rows[0].insert(new[0], new);
        }
        Change::Delete(id) => {
            out.extend([b'D', 0, 0, 0, 0]);
            put_tuple(&mut out, b'K', &[id], b'n');
            rows[0].remove(&id);
        }
        Change::Truncate => {
            out.extend([b'T', 0, 0, 0, 1, 0, 0, 0, 0, 0]);
            rows[0].clear();
        }
    }
    out
}

/// Commits a transaction. `next` sees the rows after the earlier changes.
pub fn commit(n_changes: u64, mut next: impl FnMut(&Rows) -> Change) {
    PUBLISHER.with_borrow_mut(|publisher| {
        let first = publisher.end_lsn();
        let commit_lsn = first + n_changes + 1;
        let mut messages = vec![(first, [&b"B"[..], &commit_lsn.to_be_bytes()].concat())];
        for lsn in first + 1..commit_lsn {
            let change = next(&publisher.rows);
            messages.push((lsn, apply(&mut publisher.rows, change)));
        }
        let lsns = [commit_lsn, commit_lsn + 1].map(u64::to_be_bytes);
        messages.push((commit_lsn + 1, [&b"C\0"[..], lsns.as_flattened()].concat()));
        publisher.log.push(Transaction { commit_lsn, messages });
        publisher.readers.drain(..).for_each(Waker::wake);
    });
}

pub fn connect() -> Box<dyn Socket> {
    Box::<Connection>::default()
}

#[derive(Default)]
struct Connection {
    output: BytesMut,
    has_logged_in: bool,
    snapshot: Rows,
    /// While it streams, the commit LSN from which transactions are not sent yet.
    next_lsn: Option<u64>,
}

impl Connection {
    fn send(&mut self, tag: u8, body: &[u8]) {
        self.output.put_u8(tag);
        self.output.put_u32(body.len() as u32 + 4);
        self.output.put_slice(body);
    }

    fn send_row(&mut self, values: &[&str]) {
        let mut body = (values.len() as u16).to_be_bytes().to_vec();
        for value in values {
            body.put_u32(value.len() as u32);
            body.extend(value.bytes());
        }
        self.send(b'D', &body);
    }

    fn send_change(&mut self, lsn: u64, message: &[u8]) {
        self.send(b'd', &[&b"w"[..], &lsn.to_be_bytes(), &[0; 16], message].concat());
    }

    fn start_stream(&mut self, sql: &str) {
        self.send(b'W', &[]);
        let start = sql.split(' ').find_map(parse_lsn).unwrap_or_default();
        self.next_lsn = Some(start.max(PUBLISHER.with_borrow(|it| it.confirmed)));
        for (id, table) in TABLES.iter().enumerate() {
            let mut message = vec![b'R', 0, 0, 0, id as u8];
            message.extend(format!("public\0{table}\0d").bytes());
            message.put_u16(COLUMNS.len() as u16);
            for name in COLUMNS {
                message.push((name == COLUMNS[0]).into());
                message.extend(name.bytes().chain([0; 9]));
            }
            self.send_change(0, &message);
        }
    }

    fn answer(&mut self, sql: &str) {
        if sql.starts_with("START_REPLICATION") {
            return self.start_stream(sql);
        } else if sql.starts_with("SELECT pubname") {
            self.send_row(&["p"]);
        } else if sql.starts_with("SELECT DISTINCT schemaname") {
            TABLES.iter().for_each(|table| self.send_row(&["public", table]));
        } else if sql.starts_with("SELECT NULL") {
            self.send_row(&[""]);
        } else if sql.starts_with("SELECT a.attname") {
            COLUMNS.iter().for_each(|name| self.send_row(&[name, "r"]));
        } else if sql.contains("USE_SNAPSHOT") {
            self.snapshot = rows();
            self.send_row(&["", &format_lsn(PUBLISHER.with_borrow(Publisher::end_lsn))]);
        } else if sql.starts_with("COPY") {
            self.send(b'H', &[]);
            let table = usize::from(sql.contains(TABLES[1]));
            for row in std::mem::take(&mut self.snapshot[table]).into_values() {
                self.send(b'd', (row.map(|it| it.to_string()).join("\t") + "\n").as_bytes());
            }
        }
        self.send(b'Z', b"I");
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(next) = self.next_lsn.filter(|_| self.output.is_empty()) {
            PUBLISHER.with_borrow_mut(|publisher| {
                match publisher.log.iter().find(|it| it.commit_lsn >= next) {
                    Some(Transaction { commit_lsn, messages }) => {
                        messages.iter().for_each(|(lsn, it)| self.send_change(*lsn, it));
                        self.next_lsn = Some(commit_lsn + 1);
                    }
                    None => publisher.readers.push(context.waker().clone()),
                }
            });
        }
        if self.output.is_empty() {
            return Poll::Pending;
        }
        // A read can end inside a message.
        let n_bytes = (random::within(1..400) as usize).min(self.output.len());
        let n_bytes = n_bytes.min(buffer.remaining());
        buffer.put_slice(&self.output.split_to(n_bytes));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    /// The client writes one whole message at a time.
    fn poll_write(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if !std::mem::replace(&mut self.has_logged_in, true) {
            self.send(b'Z', b"I");
        } else if let [b'Q', _, _, _, _, sql @ .., 0] = bytes {
            self.answer(&String::from_utf8_lossy(sql));
        } else if let [b'd', _, _, _, _, b'r', status @ ..] = bytes {
            let lsn = (&status[..]).get_u64();
            PUBLISHER.with_borrow_mut(|it| it.confirmed = it.confirmed.max(lsn));
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
