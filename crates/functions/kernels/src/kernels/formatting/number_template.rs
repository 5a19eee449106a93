//! Parser of the number templates of `to_char` and `to_number`: `FM9,999.00`, `S999`, `RN`.

use cortex_shard_api::{ValueError, ValueErrorKind};

use super::literals;
use crate::kernels::call::Result;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Piece {
    Nine,
    Zero,
    Point,
    Comma,
    /// MI, PL and SG, with the signs that each shows.
    Sign {
        minus: bool,
        plus: bool,
    },
    Currency,
    Ordinal {
        upper: bool,
    },
    Roman {
        upper: bool,
    },
    Literal(char),
}

/// Position of the sign that S anchors to the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Anchor {
    Before,
    After,
}

#[derive(Debug, Default)]
pub(super) struct Template {
    pub pieces: Vec<Piece>,
    /// FM: no padding.
    pub is_compact: bool,
    /// Digits before and after the point.
    pub before: usize,
    pub after: usize,
    /// V, with the number of 9s that follow: the power of ten by which the number is multiplied.
    pub shift: Option<usize>,
    pub has_point: bool,
    /// S, with the number of digits before it.
    pub anchor: Option<(Anchor, usize)>,
    /// MI or SG.
    pub has_minus: bool,
    /// PL or SG.
    pub has_plus: bool,
    /// PR.
    pub has_brackets: bool,
    pub is_roman: bool,
    pub is_scientific: bool,
    /// Index of the first 0 before the point.
    pub first_zero: Option<usize>,
    /// Number of digits up to the last 0.
    pub zeros_end: usize,
}

/// Patterns, the longer one first where one begins another.
const PATTERNS: [&str; 20] = [
    "9", "0", ",", ".", "B", "C", "D", "EEEE", "FM", "G", "L", "MI", "PL", "PR", "RN", "SG", "SP",
    "S", "TH", "V",
];

fn invalid(message: &str) -> ValueError {
    let kind = ValueErrorKind::InvalidTemplate.or_before(11, ValueErrorKind::InvalidParameter);
    ValueError::new(kind, message)
}

impl Template {
    pub(super) fn parse(text: &str) -> Result<Template> {
        let mut template = Template::default();
        let mut rest = text;
        while !rest.is_empty() {
            match PATTERNS.iter().find(|pattern| super::starts_with_pattern(rest, pattern)) {
                Some(pattern) => {
                    template.check(pattern)?;
                    template.add(pattern, rest.starts_with(pattern));
                    rest = &rest[pattern.len()..];
                }
                None => rest = literals(rest, |c, _| template.pieces.push(Piece::Literal(c))),
            }
        }
        Ok(template)
    }

    /// Rejects a pattern that conflicts with earlier patterns.
    fn check(&self, pattern: &str) -> Result<()> {
        let has_anchor = self.anchor.is_some();
        let has_sign = self.has_minus || self.has_plus || self.has_brackets;
        let has_others = self.is_compact || self.is_roman || self.shift.is_some();
        Err(match pattern {
            "EEEE" if self.is_scientific => invalid("cannot use \"EEEE\" twice"),
            _ if self.is_scientific => invalid("\"EEEE\" must be the last pattern used"),
            "9" | "0" if self.has_brackets => {
                invalid(&format!("\"{pattern}\" must be ahead of \"PR\""))
            }
            "." | "D" if self.has_point => invalid("multiple decimal points"),
            "." | "D" if self.shift.is_some() => {
                invalid("cannot use \"V\" and decimal point together")
            }
            "V" if self.has_point => invalid("cannot use \"V\" and decimal point together"),
            "S" if has_anchor => invalid("cannot use \"S\" twice"),
            "S" if has_sign => invalid("cannot use \"S\" and \"PL\"/\"MI\"/\"SG\"/\"PR\" together"),
            "MI" | "PL" | "SG" if has_anchor => {
                invalid(&format!("cannot use \"S\" and \"{pattern}\" together"))
            }
            "PR" if has_anchor || self.has_minus || self.has_plus => {
                invalid("cannot use \"PR\" and \"S\"/\"PL\"/\"MI\"/\"SG\" together")
            }
            "EEEE" if has_anchor || has_sign || has_others => {
                invalid("\"EEEE\" is incompatible with other formats").with_detail(
                    "\"EEEE\" may only be used together with digit and decimal point patterns.",
                )
            }
            _ => return Ok(()),
        })
    }

    fn add(&mut self, pattern: &str, upper: bool) {
        match pattern {
            "9" | "0" => self.add_digit(pattern == "0"),
            "." | "D" => {
                self.has_point = true;
                self.pieces.push(Piece::Point);
            }
            "MI" | "PL" | "SG" => {
                let (minus, plus) = (pattern != "PL", pattern != "MI");
                self.has_minus |= minus;
                self.has_plus |= plus;
                self.pieces.push(Piece::Sign { minus, plus });
            }
            "RN" => {
                self.is_roman = true;
                self.pieces.push(Piece::Roman { upper });
            }
            "," | "G" => self.pieces.push(Piece::Comma),
            "L" => self.pieces.push(Piece::Currency),
            "TH" => self.pieces.push(Piece::Ordinal { upper }),
            "S" if self.has_point => self.anchor = Some((Anchor::After, self.before)),
            "S" => self.anchor = Some((Anchor::Before, self.before)),
            "PR" => self.has_brackets = true,
            "FM" => self.is_compact = true,
            "V" => self.shift = self.shift.or(Some(0)),
            "EEEE" => self.is_scientific = true,
            // B, C and SP have no effect in PostgreSQL.
            _ => {}
        }
    }

    fn add_digit(&mut self, is_zero: bool) {
        self.pieces.push(if is_zero { Piece::Zero } else { Piece::Nine });
        match &mut self.shift {
            Some(shift) if !is_zero => *shift += 1,
            _ if self.has_point => self.after += 1,
            _ => self.before += 1,
        }
        if is_zero {
            self.zeros_end = self.before + self.after;
            if !self.has_point {
                self.first_zero.get_or_insert(self.before - 1);
            }
        }
    }
}
