//! Plans the reads of a table with descendants. Each stored table has its own keys and indexes.

use std::collections::BTreeSet;

use cortex_functions::scalar::columns_of;
use cortex_row_executor::plan::{MemberRead, Members};
use cortex_shard_api::{Datum, ScalarExpr, SqlType, TypeMod};

use super::{Join, Planner};
use crate::{
    catalog::{family::Member, lineage::map_columns},
    rows::{
        TableAccess,
        access::Table,
        conditions::Finder,
        resolve::{Relation, Rows},
    },
};

impl Planner {
    /// Returns `None` for a relation that is no family. The relation must not be open any more.
    pub(super) fn members(&mut self, join: &Join<'_>, relation: &Relation) -> Option<Members> {
        let family = relation.family.as_ref()?.family.as_ref()?;
        let all = match &relation.outer_on {
            Some(terms) => Vec::from_iter(terms),
            None => Vec::from_iter(join.terms.iter().map(|it| it.1)),
        };
        let is_ready = |term: &&ScalarExpr| {
            !self.subqueries.inputs(term).into_iter().any(|it| join.is_open(it))
        };
        let terms = Vec::from_iter(all.into_iter().filter(is_ready));
        let mut parameters = Vec::new();
        let sent = terms.iter().filter_map(|it| self.sent_term(it, relation, &mut parameters));
        let filter = sent.collect();
        let stored =
            family.members.iter().enumerate().filter(|it| it.0 == 0 || it.1.router.is_none());
        let reads = stored.map(|(at, member)| Some((at, self.member(member, relation, &terms)?)));
        let reads = reads.collect::<Option<_>>();
        self.has_failed |= reads.is_none();
        Some(Members {
            filter: Some(ScalarExpr::And(filter)),
            parameters: self.exprs(&parameters),
            reads: reads?,
        })
    }

    fn member(
        &mut self,
        member: &Member,
        relation: &Relation,
        terms: &[&ScalarExpr],
    ) -> Option<MemberRead> {
        let (Rows::Table(whole), table) = (&relation.rows, &member.table.descriptor) else {
            return None;
        };
        let (first, key) = (self.n_registers, self.n_registers + table.columns.len());
        let registers = first..key + 2;
        self.n_registers = registers.end;
        let columns = whole.columns.iter().enumerate().map(|(at, column)| {
            let ty = column.ty;
            match member.position(at) {
                Some(own) => ScalarExpr::Column { position: first + own, ty },
                // The last column is `tableoid`. Any other is dropped, and nothing reads it.
                None => ScalarExpr::Literal { value: Datum::Oid(table.oid.0), ty },
            }
        });
        let identity = [(key, SqlType::Bytea), (key + 1, SqlType::Int8)]
            .map(|(position, ty)| ScalarExpr::Column { position, ty: TypeMod::plain(ty) });
        let row = Vec::from_iter(columns.chain(identity));
        let read = self.read.range(relation.registers.clone());
        let read: BTreeSet<usize> =
            read.flat_map(|it| columns_of(&row[it.0 - relation.registers.start])).collect();
        let mut own_terms = Vec::from_iter(terms.iter().copied().cloned());
        let own = |at: usize, column: &ScalarExpr| match relation.registers.contains(&at) {
            true => row[at - relation.registers.start].clone(),
            false => column.clone(),
        };
        own_terms.iter_mut().for_each(|term| map_columns(term, &own));
        let is_target = |expr: &ScalarExpr| {
            let columns = columns_of(expr);
            !columns.is_empty() && columns.iter().all(|it| registers.contains(it))
        };
        let is_value = |expr: &ScalarExpr| {
            let mut inputs = self.subqueries.inputs(expr).into_iter();
            !inputs.any(|it| registers.contains(&it) || relation.registers.contains(&it))
        };
        let candidates = Table {
            table,
            registers: registers.clone(),
            terms: &Vec::from_iter(own_terms.iter().enumerate()),
            finder: Finder { is_target: &is_target, is_value: &is_value },
            order: None,
            is_limited: false,
        }
        .candidates();
        let candidate = candidates.into_iter().min_by(|a, b| a.rows.total_cmp(&b.rows))?;
        let access = TableAccess {
            table: table.clone(),
            shards: table.written_shards(),
            columns: read.range(first..key).map(|it| it - first).collect(),
            columns_after_search: None,
            needs_identity: read.contains(&key),
            extent: candidate.extent,
            paths: candidate.into_paths(table, (first, &read), &mut |it| self.expr(it)),
            search: None,
            members: None,
        };
        Some(MemberRead { access, first_register: first, row })
    }
}
