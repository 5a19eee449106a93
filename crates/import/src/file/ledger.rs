//! Records which lines of the file are in the table, for the report after a failure.

use crate::counted;

/// Consecutive rows among those that are sent to the server.
#[derive(Clone, Debug, PartialEq)]
pub struct Span {
    /// Positions in the order of sending. Lines cannot show adjacency, because they have gaps.
    pub rows: std::ops::Range<u64>,
    pub first_line: u64,
    pub last_line: u64,
}

#[derive(Default)]
pub struct Ledger {
    pub n_loaded: u64,
    /// Rows that are committed or in the rejects file, in order and merged.
    settled: Vec<Span>,
    /// Rows that were sent, and whose outcome is not known.
    open: Vec<Span>,
}

impl Ledger {
    pub fn sending(&mut self, span: &Span) {
        self.open.push(span.clone());
    }

    pub fn rolled_back(&mut self, span: &Span) {
        self.open.retain(|it| it != span);
    }

    pub fn committed(&mut self, span: &Span) {
        self.n_loaded += span.rows.end - span.rows.start;
        self.settle(span);
    }

    pub fn settle(&mut self, span: &Span) {
        self.open.retain(|it| it != span);
        let at = self.settled.partition_point(|it| it.rows.start < span.rows.start);
        self.settled.insert(at, span.clone());
        self.settled.dedup_by(|next, previous| {
            let is_adjacent = previous.rows.end == next.rows.start;
            if is_adjacent {
                (previous.rows.end, previous.last_line) = (next.rows.end, next.last_line);
            }
            is_adjacent
        });
    }

    /// Describes the rows that the import added to `table`. `unit` is "line" or "row".
    pub fn report(&self, table: &str, unit: &str, has_rejects: bool) -> String {
        let list = |spans: &[Span]| {
            let mut spans = spans.to_vec();
            spans.sort_by_key(|it| it.first_line);
            let range = |it: &Span| format!("{}-{}", it.first_line, it.last_line);
            let except = if has_rejects { ", except the rejected rows" } else { "" };
            format!("{unit}s {}{except}", spans.iter().map(range).collect::<Vec<_>>().join(", "))
        };
        let mut report = format!("Committed to {table}: {}", counted(self.n_loaded, "row"));
        if self.n_loaded > 0 {
            report += &format!(", from {}", list(&self.settled));
        }
        if !self.open.is_empty() {
            report += &format!(
                ".\nOutcome unknown: {}. All, some or none of these rows are in the table: check \
                 before you load them again",
                list(&self.open)
            );
        }
        report + ".\nNo other row of the file was loaded."
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_merges_adjacent_batches_and_lists_unknown_ones() {
        let span = |n: u64| Span {
            rows: n * 10..n * 10 + 10,
            first_line: n * 20 + 2,
            last_line: n * 20 + 20,
        };
        let mut ledger = Ledger::default();
        (0..5).for_each(|n| ledger.sending(&span(n)));
        [1, 3, 0].into_iter().for_each(|n| ledger.committed(&span(n)));
        ledger.rolled_back(&span(4));
        let report = ledger.report("t", "line", false);
        let expected =
            "Committed to t: 30 rows, from lines 2-40, 62-80.\nOutcome unknown: lines 42-60.";
        assert!(report.starts_with(expected), "{report}");
    }
}
