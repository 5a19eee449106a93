//! Encodes the backend messages of the PostgreSQL protocol.
//!
//! `text` and `binary` encode values, and `rows` encodes Arrow batches. `cortex_wire` decides what
//! to send and when to flush. The message encoders append to a `Vec<u8>` and cannot fail.

use cortex_catalog::OutputColumn;
use cortex_errors::PgError;
use cortex_shard_api::SqlType;

use crate::{
    message::Formats,
    statement::{CopyShape, Notice, TransactionStatus},
};

pub(crate) mod binary;

pub mod rows;

pub mod text;

/// Rows are flushed when this much is waiting.
pub const FLUSH_BYTES: usize = 32 << 10;

/// Appends a message: its type, its length, and what `body` appends.
#[inline]
pub(crate) fn message(out: &mut Vec<u8>, kind: u8, body: impl FnOnce(&mut Vec<u8>)) {
    let start = begin(out, kind);
    body(out);
    end(out, start);
}

/// Opens a message; `end` fills in its length.
#[inline]
fn begin(out: &mut Vec<u8>, kind: u8) -> usize {
    out.extend_from_slice(&[kind, 0, 0, 0, 0]);
    out.len() - 4
}

#[inline]
fn end(out: &mut [u8], start: usize) {
    let length = (out.len() - start) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

/// Writes a NUL-terminated string, truncated at the first embedded NUL.
fn text(out: &mut Vec<u8>, text: &str) {
    let text = text.split('\0').next().unwrap_or_default();
    out.extend_from_slice(text.as_bytes());
    out.push(0);
}

fn i16(out: &mut Vec<u8>, value: i16) {
    out.extend_from_slice(&value.to_be_bytes());
}

fn i32(out: &mut Vec<u8>, value: i32) {
    out.extend_from_slice(&value.to_be_bytes());
}

pub fn authentication_ok(out: &mut Vec<u8>) {
    message(out, b'R', |out| i32(out, 0));
}

pub fn authentication_cleartext_password(out: &mut Vec<u8>) {
    message(out, b'R', |out| i32(out, 3));
}

/// AuthenticationSASL with the mechanisms to choose from.
pub fn authentication_sasl(out: &mut Vec<u8>, mechanisms: &[&str]) {
    message(out, b'R', |out| {
        i32(out, 10);
        mechanisms.iter().for_each(|mechanism| text(out, mechanism));
        out.push(0);
    });
}

pub fn authentication_sasl_continue(out: &mut Vec<u8>, data: &str) {
    message(out, b'R', |out| {
        i32(out, 11);
        out.extend_from_slice(data.as_bytes());
    });
}

pub fn authentication_sasl_final(out: &mut Vec<u8>, data: &str) {
    message(out, b'R', |out| {
        i32(out, 12);
        out.extend_from_slice(data.as_bytes());
    });
}

/// Writes NegotiateProtocolVersion: the newest supported version and the unrecognized options.
pub fn negotiate_protocol_version(out: &mut Vec<u8>, version: i32, unknown: &[String]) {
    message(out, b'v', |out| {
        i32(out, version);
        i32(out, unknown.len() as i32);
        unknown.iter().for_each(|option| text(out, option));
    });
}

pub fn backend_key_data(out: &mut Vec<u8>, process_id: i32, secret: i32) {
    message(out, b'K', |out| {
        i32(out, process_id);
        i32(out, secret);
    });
}

pub fn parameter_status(out: &mut Vec<u8>, name: &str, value: &str) {
    message(out, b'S', |out| {
        text(out, name);
        text(out, value);
    });
}

pub fn notification_response(
    out: &mut Vec<u8>,
    notification: &cortex_shard_api::notifications::Notification,
) {
    message(out, b'A', |out| {
        out.extend_from_slice(&notification.process_id.to_be_bytes());
        text(out, &notification.channel);
        text(out, &notification.payload);
    });
}

pub fn ready_for_query(out: &mut Vec<u8>, status: TransactionStatus) {
    let byte = match status {
        TransactionStatus::Idle => b'I',
        TransactionStatus::InTransaction => b'T',
        TransactionStatus::Failed => b'E',
    };
    out.extend_from_slice(&[b'Z', 0, 0, 0, 5, byte]);
}

/// The messages that have no body.
#[derive(Clone, Copy, Debug)]
pub enum EmptyMessage {
    ParseComplete,
    BindComplete,
    CloseComplete,
    NoData,
    PortalSuspended,
    EmptyQueryResponse,
    CopyDone,
}

pub fn bare(out: &mut Vec<u8>, message: EmptyMessage) {
    let kind = match message {
        EmptyMessage::ParseComplete => b'1',
        EmptyMessage::BindComplete => b'2',
        EmptyMessage::CloseComplete => b'3',
        EmptyMessage::NoData => b'n',
        EmptyMessage::PortalSuspended => b's',
        EmptyMessage::EmptyQueryResponse => b'I',
        EmptyMessage::CopyDone => b'c',
    };
    out.extend_from_slice(&[kind, 0, 0, 0, 4]);
}

pub fn command_complete(out: &mut Vec<u8>, tag: &str) {
    message(out, b'C', |out| text(out, tag));
}

/// Writes a command tag with a count, such as `SELECT 5`, without allocating.
pub fn command_complete_counted(out: &mut Vec<u8>, word: &str, count: u64) {
    message(out, b'C', |out| {
        out.extend_from_slice(word.as_bytes());
        out.push(b' ');
        out.extend_from_slice(itoa::Buffer::new().format(count).as_bytes());
        out.push(0);
    });
}

pub fn parameter_description(out: &mut Vec<u8>, prepared: Option<&crate::statement::Prepared>) {
    let types = prepared.map_or(&[][..], |it| &it.parameters);
    message(out, b't', |out| {
        i16(out, types.len() as i16);
        for (index, ty) in types.iter().enumerate() {
            let row = prepared.and_then(|it| it.rows.get(&index).copied());
            i32(
                out,
                row.map_or(visible_type(*ty).oid(), cortex_shard_api::value::row_type::type_oid)
                    as i32,
            );
        }
    });
}

/// Returns the type that clients see. A literal of unknown type appears as text.
pub fn visible_type(ty: SqlType) -> SqlType {
    if ty == SqlType::Unknown { SqlType::Text } else { ty }
}

pub fn row_description(out: &mut Vec<u8>, columns: &[OutputColumn], formats: &Formats) {
    message(out, b'T', |out| {
        i16(out, columns.len() as i16);
        for (index, column) in columns.iter().enumerate() {
            let ty = visible_type(column.ty.ty);
            text(out, &column.name);
            i32(out, column.source.0 as i32);
            i16(out, column.source.1);
            // Drivers recognize int2vector and oidvector by OID and split their text, `1 2`, at
            // spaces.
            i32(
                out,
                column
                    .ty
                    .vector_oid()
                    .unwrap_or_else(|| cortex_shard_api::value::row_type::type_oid(column.ty))
                    as i32,
            );
            i16(out, ty.wire_len());
            // Only the planner uses these type modifiers.
            let is_ours =
                column.ty.counts_from_zero() || cortex_shard_api::value::record::is_in(ty);
            i32(out, if is_ours { -1 } else { column.ty.typmod });
            i16(out, i16::from(formats.is_binary(index)));
        }
    });
}

/// CopyInResponse.
pub fn copy_in(out: &mut Vec<u8>, shape: CopyShape) {
    copy_response(out, b'G', shape);
}

/// CopyOutResponse.
pub fn copy_out(out: &mut Vec<u8>, shape: CopyShape) {
    copy_response(out, b'H', shape);
}

fn copy_response(out: &mut Vec<u8>, kind: u8, shape: CopyShape) {
    message(out, kind, |out| {
        out.push(u8::from(shape.binary));
        i16(out, shape.columns as i16);
        (0..shape.columns).for_each(|_| i16(out, i16::from(shape.binary)));
    });
}

/// Writes one CopyData message that concatenates the parts.
pub fn copy_data(out: &mut Vec<u8>, parts: &[&[u8]]) {
    message(out, b'd', |out| parts.iter().for_each(|part| out.extend_from_slice(part)));
}

fn field(out: &mut Vec<u8>, code: u8, value: &str) {
    out.push(code);
    text(out, value);
}

fn optional_field(out: &mut Vec<u8>, code: u8, value: Option<&str>) {
    if let Some(value) = value {
        field(out, code, value);
    }
}

pub fn error_response(out: &mut Vec<u8>, error: &PgError) {
    message(out, b'E', |out| {
        let severity = error.severity.name();
        field(out, b'S', severity);
        field(out, b'V', severity);
        field(out, b'C', error.code.0);
        field(out, b'M', &error.message);
        optional_field(out, b'D', error.detail.as_deref());
        optional_field(out, b'H', error.hint.as_deref());
        if let Some(position) = error.position {
            field(out, b'P', itoa::Buffer::new().format(position));
        }
        optional_field(out, b'W', error.context.as_deref());
        optional_field(out, b's', error.schema.as_deref());
        optional_field(out, b't', error.table.as_deref());
        optional_field(out, b'c', error.column.as_deref());
        optional_field(out, b'd', error.data_type.as_deref());
        optional_field(out, b'n', error.constraint.as_deref());
        field(out, b'F', error.raised.file());
        field(out, b'L', itoa::Buffer::new().format(error.raised.line()));
        optional_field(out, b'R', error.routine);
        out.push(0);
    });
}

pub fn notice_response(out: &mut Vec<u8>, notice: &Notice) {
    message(out, b'N', |out| {
        field(out, b'S', notice.severity);
        field(out, b'V', notice.severity);
        field(out, b'C', notice.code);
        field(out, b'M', &notice.message);
        optional_field(out, b'D', notice.detail.as_deref());
        optional_field(out, b'H', notice.hint.as_deref());
        out.push(0);
    });
}
