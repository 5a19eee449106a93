//! The formats of a response, and their choice by the `Accept` header.

mod arrow;
mod csv;
mod json;
mod sink;

use cortex_errors::SqlState;
use hyper::{HeaderMap, StatusCode, header};

pub(crate) use self::sink::{Column, Output};
use super::{
    reply::{Failure, JSON, invalid, refusal},
    request::SqlRequest,
};

#[derive(Clone, Copy)]
pub(crate) enum Format {
    Json,
    Lines,
    Csv,
    Arrow,
}

const NDJSON: &str = "application/x-ndjson";
const ARROW: &str = "application/vnd.apache.arrow.stream";

impl Format {
    /// Returns the known format with the highest quality value, and the earliest among equals.
    pub fn accepted(headers: &HeaderMap) -> Result<Format, Failure> {
        let accepted =
            headers.get(header::ACCEPT).and_then(|it| it.to_str().ok()).filter(|it| !it.is_empty());
        let accepted = accepted.unwrap_or(JSON).to_ascii_lowercase();
        let choices = accepted.rsplit(',').filter_map(|item| {
            let mut parts = item.split(';').map(str::trim);
            let format = match parts.next()? {
                JSON | "*/*" | "application/*" => Format::Json,
                NDJSON | "application/jsonl" => Format::Lines,
                "text/csv" => Format::Csv,
                ARROW => Format::Arrow,
                _ => return None,
            };
            let quality =
                parts.find_map(|it| it.strip_prefix("q=")?.parse::<f32>().ok()).unwrap_or(1.0);
            (quality > 0.0).then_some((quality, format))
        });
        choices.max_by(|one, other| one.0.total_cmp(&other.0)).map(|it| it.1).ok_or_else(|| {
            let hint = format!("Accept {JSON}, {NDJSON}, text/csv or {ARROW}.");
            refusal(
                StatusCode::NOT_ACCEPTABLE,
                SqlState::FEATURE_NOT_SUPPORTED,
                "the Accept header names no supported format",
                &hint,
            )
        })
    }

    pub fn media_type(self) -> &'static str {
        match self {
            Format::Json => JSON,
            Format::Lines => NDJSON,
            Format::Csv => "text/csv; charset=utf-8; header=present",
            Format::Arrow => ARROW,
        }
    }

    pub fn output(self, request: &SqlRequest) -> Result<Box<dyn Output>, Failure> {
        if request.escape_formulas && !matches!(self, Format::Csv) {
            return Err(invalid(
                "\"escape_formulas\" applies only to CSV",
                "Send Accept: text/csv.",
            ));
        }
        let mode = request.row_mode;
        Ok(match self {
            Format::Json => Box::new(json::Document::new(mode)),
            Format::Lines => Box::new(json::Lines::new(mode)),
            Format::Csv => Box::new(csv::Csv::new(request.escape_formulas)),
            Format::Arrow => Box::<arrow::Arrow>::default(),
        })
    }
}
