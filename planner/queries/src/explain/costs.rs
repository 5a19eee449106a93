//! Costs, rows and widths of the nodes of an explained plan.
//!
//! The numbers describe a plan and do not choose it. A cost of 1 is about 100 rows read.

use super::{
    Explain, Node,
    operator_rows::{self, Output},
};
use crate::statistics::Statistics;

/// Cost of a row that is read from storage.
const READ_COST: f64 = 0.01;

/// Cost of a row that an operator receives.
const PROCESS_COST: f64 = 0.0025;

/// The estimates that EXPLAIN shows for a node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    pub startup: f64,
    pub total: f64,
    pub rows: f64,
    pub width: f64,
}

/// The numbers that are known of a node. The others follow from its inputs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NodeEstimate {
    pub rows: Option<f64>,
    pub width: Option<f64>,
    /// Rows that the node reads from storage.
    pub n_read: f64,
}

impl Cost {
    /// Returns the rows and the width as PostgreSQL shows them: whole, and at least one row.
    pub fn rounded(&self) -> (u64, u64) {
        let rows = if self.rows > 0.0 { self.rows.round().max(1.0) } else { 0.0 };
        (rows as u64, self.width.round() as u64)
    }
}

impl Explain {
    /// Adds the estimates to all nodes. `width` is that of the result, for nodes that lack one.
    pub fn add_costs(&mut self, tables: &Statistics, width: f64) {
        self.root.add_costs(&Context { tables, width }, &[]);
    }
}

struct Context<'a> {
    tables: &'a Statistics,
    width: f64,
}

impl Node {
    /// `sent` are the results of the `Broadcast` nodes of the enclosing fragment.
    fn add_costs(&mut self, context: &Context<'_>, sent: &[Output]) -> Output {
        let broadcasts = self.children.iter_mut().filter(|it| it.name == "Broadcast");
        let own: Vec<Output> = broadcasts.map(|it| it.add_costs(context, sent)).collect();
        let sent = if own.is_empty() { sent } else { &own };
        let mut inputs = Vec::new();
        for child in self.children.iter_mut().filter(|it| it.name != "Broadcast") {
            let output = child.add_costs(context, sent);
            inputs.extend(child.is_input().then_some(output));
        }
        let output = match &self.operator {
            Some(operator) => operator_rows::output(&**operator, &inputs, sent, context.tables),
            None => self.known_output(inputs.first(), context),
        };
        if let ([input], [scan]) = (&mut inputs[..], &mut self.children[..])
            && input.awaits_filter
            && self.name == "Filter"
        {
            // The scan reads only the part of the table that this filter selects.
            (input.rows, input.n_read) = (output.rows, output.rows);
            scan.cost = Some(scan.cost_of(input));
        }
        self.cost = Some(self.cost_of(&output));
        output
    }

    /// False for a node that runs beside its parent's inputs.
    fn is_input(&self) -> bool {
        !matches!(self.name.as_str(), "Broadcast" | "Subquery" | "SortedInstead")
    }

    fn known_output(&self, input: Option<&Output>, context: &Context<'_>) -> Output {
        let NodeEstimate { rows, width, n_read } = self.known;
        let (rows, width) = match self.node_type {
            // As in PostgreSQL, a write shows the rows of its input only.
            "ModifyTable" => (0.0, 0.0),
            _ => (
                rows.or(input.map(|it| it.rows)).unwrap_or(1.0),
                width.or(input.map(|it| it.width)).unwrap_or(context.width),
            ),
        };
        let columns = input.map(|it| it.columns.clone()).unwrap_or_default();
        Output { rows, width, n_read, columns, awaits_filter: false }
    }

    fn cost_of(&self, output: &Output) -> Cost {
        let children = |is_input: bool| {
            let children = self.children.iter().filter(move |it| it.is_input() == is_input);
            children.filter_map(|it| it.cost)
        };
        let inputs: Vec<Cost> = children(true).collect();
        let beside: f64 = children(false).map(|it| it.total).sum();
        let of_inputs: f64 = inputs.iter().map(|it| it.total + it.rows * PROCESS_COST).sum();
        let all = output.n_read * READ_COST + of_inputs;
        let (startup, total) = match (self.node_type, &inputs[..]) {
            ("Sort" | "Aggregate" | "Unique", _) => (all, all + output.rows * PROCESS_COST),
            ("Hash Join", [build, probe]) => (build.total + probe.startup, all),
            ("Nested Loop", [outer, inner]) => {
                let total = outer.total + outer.rows.max(1.0) * inner.total;
                (outer.startup + inner.startup, total + output.rows * PROCESS_COST)
            }
            ("Limit", [input]) => {
                let share = (output.rows / input.rows.max(1.0)).min(1.0);
                (input.startup, input.startup + (input.total - input.startup) * share)
            }
            (_, inputs) => (inputs.first().map_or(0.0, |it| it.startup), all.max(READ_COST)),
        };
        Cost {
            startup: startup + beside,
            total: total + beside,
            rows: output.rows,
            width: output.width,
        }
    }
}
