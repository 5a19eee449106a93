//! Access to all bound expressions that a table or a domain stores.

use std::sync::Arc;

use cortex_shard_api::{
    Datum, Oid, ScalarExpr, TypeMod,
    descriptor::{IndexDescriptor, IndexMethod},
    expr::children_mut,
};

use super::{
    Domain, Table,
    dependencies::{Object, named_in},
};

impl Table {
    /// Returns the defaults, generation expressions, checks, index expressions and predicates.
    pub fn expressions_mut(&mut self) -> Vec<&mut ScalarExpr> {
        let defaults = self.columns.iter_mut().filter_map(|column| column.default.as_mut());
        let mut all: Vec<&mut ScalarExpr> = defaults.map(|default| &mut default.expr).collect();
        let descriptor = Arc::make_mut(&mut self.descriptor);
        all.extend(descriptor.generated.iter_mut().map(|generated| &mut generated.expr));
        all.extend(descriptor.checks.iter_mut().map(|check| &mut check.expr));
        all.extend(descriptor.indexes.iter_mut().flat_map(index_expressions_mut));
        all.extend(self.written_predicates.values_mut());
        all.extend(self.lineage.key.iter_mut().flat_map(|it| &mut it.parts).map(|it| &mut it.expr));
        all.extend(self.lineage.bound.iter_mut().flat_map(|it| it.values_mut()));
        all.extend(self.written_keys.values_mut().flat_map(|it| it.values_mut()));
        all.extend(self.hints.statistics.iter_mut().flat_map(|it| &mut it.expressions));
        all.extend(
            self.triggers.iter_mut().filter_map(|it| Some(&mut it.condition.as_mut()?.expr)),
        );
        all
    }

    /// Returns the key expressions of an index as its definition shows them.
    pub fn written_keys<'a>(&'a self, index: &'a IndexDescriptor) -> Vec<&'a ScalarExpr> {
        let written = self.written_keys.get(&index.oid);
        let keys =
            index.expressions.iter().map(|it| &it.expr).chain(index.vector().map(|it| &it.vector));
        keys.enumerate()
            .map(|(at, key)| written.and_then(|it| it.get(&at)).unwrap_or(key))
            .collect()
    }

    /// Returns the key expressions and the predicate of an index as its definition shows them.
    pub fn written_expressions<'a>(
        &'a self,
        index: &'a IndexDescriptor,
    ) -> impl Iterator<Item = &'a ScalarExpr> {
        self.written_keys(index).into_iter().chain(self.written_predicate(index))
    }

    /// Returns the routines that the checks call for a written row. An inserted row also needs those
    /// of the generated columns and indexes.
    pub fn called_routines(&self, is_insert: bool) -> Vec<Oid> {
        let generated = self.descriptor.generated.iter().map(|it| &it.expr);
        let indexed = self.descriptor.indexes.iter().flat_map(|it| self.written_expressions(it));
        let all = self
            .own_checks()
            .map(|it| &it.expr)
            .chain(generated.chain(indexed).filter(|_| is_insert));
        all.flat_map(named_in)
            .filter(|it| matches!(it, Object::Routine(_)))
            .map(Object::owner)
            .collect()
    }

    /// Returns the predicate of an index as its definition shows it.
    pub fn written_predicate<'a>(&'a self, index: &'a IndexDescriptor) -> Option<&'a ScalarExpr> {
        self.written_predicates.get(&index.oid).or_else(|| index_predicate(index))
    }
}

impl Domain {
    /// Returns the default and the checks.
    pub fn expressions_mut(&mut self) -> Vec<&mut ScalarExpr> {
        let default = self.default.iter_mut().map(|default| &mut default.expr);
        default.chain(self.checks.iter_mut().map(|check| &mut check.expr)).collect()
    }
}

/// Returns the predicate of an ordered index or a vector index.
pub fn index_predicate(index: &IndexDescriptor) -> Option<&ScalarExpr> {
    index.predicate.as_ref().or_else(|| index.vector()?.predicate.as_ref())
}

/// Returns the key expressions and the predicate of an index.
pub fn index_expressions(index: &IndexDescriptor) -> impl Iterator<Item = &ScalarExpr> {
    let keys = index.expressions.iter().map(|key| &key.expr);
    let of_vectors = index.vector().into_iter();
    let of_vectors =
        of_vectors.flat_map(|spec| std::iter::once(&spec.vector).chain(&spec.predicate));
    keys.chain(&index.predicate).chain(of_vectors)
}

fn index_expressions_mut(index: &mut IndexDescriptor) -> Vec<&mut ScalarExpr> {
    let keys = index.expressions.iter_mut().map(|key| &mut key.expr);
    let mut all: Vec<&mut ScalarExpr> = keys.chain(&mut index.predicate).collect();
    if let IndexMethod::Vector(spec) = &mut index.method {
        let spec = Arc::make_mut(spec);
        all.push(&mut spec.vector);
        all.extend(&mut spec.predicate);
    }
    all
}

/// Calls `visit` with each constant of an expression and its type.
pub fn visit_constants(expr: &mut ScalarExpr, visit: &mut dyn FnMut(&mut Datum, TypeMod)) {
    match expr {
        ScalarExpr::Literal { value, ty } => visit(value, *ty),
        _ => children_mut(expr).into_iter().for_each(|child| visit_constants(child, visit)),
    }
}

/// Returns the sequence of an expression that is `nextval` of a constant.
pub fn nextval_sequence(expr: &ScalarExpr) -> Option<Oid> {
    match expr {
        ScalarExpr::Cast { arg, .. } => nextval_sequence(arg),
        ScalarExpr::Call { function, args, .. } if function == "nextval(regclass)" => {
            match args.first()? {
                ScalarExpr::Literal { value: Datum::Oid(oid), .. } => Some(Oid(*oid)),
                ScalarExpr::Cast { arg, .. } => match &**arg {
                    ScalarExpr::Literal { value: Datum::Oid(oid), .. } => Some(Oid(*oid)),
                    _ => None,
                },
                _ => None,
            }
        }
        _ => None,
    }
}
