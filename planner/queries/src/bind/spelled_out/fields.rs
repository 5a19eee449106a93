//! Spells out the fields of composite types and of the row types of relations.

use cortex_shard_api::{TypeMod, value::row_type::RowTypeId};
use sqlparser::{
    ast::{
        AccessExpr, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident,
        ObjectName, SelectItem, SelectItemQualifiedWildcardKind, SetExpr, Statement, Value,
    },
    tokenizer::Span,
};

use super::{Speller, calls::numbered, writes::returning};
use crate::{
    bind::{
        names::fold_ident,
        records::{expanded_row, field_named, numbered_fields},
        resolution::name_parts,
    },
    catalog::{deparse::identifier, dependencies::Object},
};

fn positional(arg: &FunctionArg) -> Option<&Expr> {
    let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = arg else { return None };
    Some(expr)
}

impl Speller<'_> {
    /// Returns the current name of a field.
    pub(super) fn field(&mut self, id: RowTypeId, number: usize) -> Option<Ident> {
        let (_, field) = numbered_fields(self.after, id).into_iter().find(|it| it.0 == number)?;
        self.constants.uses.insert(Object::Column(id.owner(), number));
        Some(identifier(&field.name))
    }

    /// Gives a field its current name. Returns the type of the field.
    pub(super) fn rename_field(&mut self, id: RowTypeId, name: &mut Ident) -> Option<TypeMod> {
        let (number, field) = field_named(self.before(), id, &fold_ident(name))?;
        *name = self.field(id, number)?;
        Some(field.ty)
    }

    /// Renames the fields in the part of a column that a statement assigns.
    pub(super) fn rename_path(&mut self, mut ty: TypeMod, path: &mut [AccessExpr]) -> Option<()> {
        for access in path {
            if let AccessExpr::Dot(Expr::Identifier(name)) = access {
                ty = self.rename_field(RowTypeId::of(ty)?, name)?;
            }
        }
        Some(())
    }

    /// Replaces each `(row).*` of a named row type by its fields. `row` is spelled out already.
    pub(super) fn expand_row_items(&mut self, items: &mut Vec<SelectItem>) {
        for item in std::mem::take(items) {
            match self.row_items(&item) {
                Some(fields) => items.extend(fields),
                None => items.push(item),
            }
        }
    }

    fn row_items(&mut self, item: &SelectItem) -> Option<Vec<SelectItem>> {
        let fields = match item {
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::Expr(row), _) => {
                self.value_fields(row)?
            }
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) => {
                self.parameter_fields(name)?
            }
            _ => return None,
        };
        Some(
            fields
                .into_iter()
                .map(|(alias, expr)| SelectItem::ExprWithAlias { expr, alias })
                .collect(),
        )
    }

    /// Returns the old name and the expression of each field of `(row).*`.
    fn value_fields(&mut self, row: &Expr) -> Option<Vec<(Ident, Expr)>> {
        let Expr::Nested(inner) = row else { return None };
        self.fields_of(row, RowTypeId::of(self.resolution.type_of(inner)?)?)
    }

    /// Returns the fields of `p.*`, where `p` is a parameter of the routine.
    pub(super) fn parameter_fields(&mut self, name: &ObjectName) -> Option<Vec<(Ident, Expr)>> {
        let found = self.resolution.parameters.get(&name.0.first()?.as_ident()?.span);
        let &(number, _) = found.filter(|it| it.1 == name.0.len())?;
        self.fields_of(
            &Expr::Nested(Box::new(numbered(number))),
            *self.resolution.parameter_rows.get(&number)?,
        )
    }

    fn fields_of(&mut self, row: &Expr, id: RowTypeId) -> Option<Vec<(Ident, Expr)>> {
        let fields = numbered_fields(self.before(), id).into_iter().map(|(number, field)| {
            let access_chain = vec![AccessExpr::Dot(Expr::Identifier(self.field(id, number)?))];
            Some((
                identifier(&field.name),
                Expr::CompoundFieldAccess { root: Box::new(row.clone()), access_chain },
            ))
        });
        fields.collect()
    }

    /// Replaces each `(row).*` of a named row type in a list by its fields.
    pub(super) fn expand_rows<T>(
        &mut self,
        items: &mut Vec<T>,
        value: fn(&T) -> Option<&Expr>,
        wrap: fn(Expr) -> T,
    ) {
        for item in std::mem::take(items) {
            match value(&item).and_then(expanded_row).and_then(|it| self.value_fields(it)) {
                Some(fields) => items.extend(fields.into_iter().map(|it| wrap(it.1))),
                None => items.push(item),
            }
        }
    }

    /// Expands the stars in a row constructor whose items are spelled out already.
    pub(super) fn expand_constructor(&mut self, expr: &mut Expr) {
        match expr {
            Expr::Tuple(items) => self.expand_rows(items, |it| Some(it), |it| it),
            Expr::Function(Function { name, args: FunctionArguments::List(list), .. })
                if name_parts(name) == ["row"] =>
            {
                self.expand_rows(&mut list.args, positional, |it| {
                    FunctionArg::Unnamed(FunctionArgExpr::Expr(it))
                });
            }
            _ => {}
        }
    }

    /// Adapts a constant such as `'(1,a)'` to added and dropped fields.
    pub(super) fn reshape_constant(&self, text: &str, ty: TypeMod) -> Option<String> {
        let (id, inner) = (RowTypeId::of(ty)?, text.trim().strip_prefix('(')?.strip_suffix(')')?);
        let (mut in_quotes, mut is_escaped) = (false, false);
        let mut fields = Vec::from_iter(inner.split(|c: char| {
            let is_plain = !is_escaped;
            is_escaped = is_plain && c == '\\';
            in_quotes ^= is_plain && c == '"';
            is_plain && !in_quotes && c == ','
        }));
        self.reshape(&mut fields, id, &"");
        Some(format!("({})", fields.join(",")))
    }

    /// Adapts the constructor in `ROW(a, b)::type` to added and dropped fields.
    pub(super) fn reshape_row(&self, row: &mut Expr, id: RowTypeId) {
        let null = Expr::value(Value::Null);
        match row {
            Expr::Nested(inner) => self.reshape_row(inner, id),
            Expr::Tuple(items) => self.reshape(items, id, &null),
            Expr::Function(call) if name_parts(&call.name) == ["row"] => {
                if let FunctionArguments::List(list) = &mut call.args {
                    self.reshape(
                        &mut list.args,
                        id,
                        &FunctionArg::Unnamed(FunctionArgExpr::Expr(null)),
                    );
                }
            }
            _ => {}
        }
    }

    fn reshape<T: Clone>(&self, items: &mut Vec<T>, id: RowTypeId, null: &T) {
        let (old, new) = (numbered_fields(self.before(), id), numbered_fields(self.after, id));
        if old != new && old.len() == items.len() {
            let value =
                |number| old.iter().position(|it| it.0 == number).map_or(null, |at| &items[at]);
            *items = new.iter().map(|it| value(it.0).clone()).collect();
        }
    }

    /// Finds the star in `SELECT * FROM t` of a function that returns rows of `t`. It stays a star,
    /// because the result must gain each column that `t` gains.
    pub(super) fn star_of_result(
        &mut self,
        statement: &mut Statement,
        id: RowTypeId,
    ) -> Option<Span> {
        let items = match statement {
            Statement::Query(query) => match &*query.body {
                SetExpr::Select(select) => &select.projection,
                _ => return None,
            },
            write => &*returning(write)?,
        };
        let [SelectItem::Wildcard(star) | SelectItem::QualifiedWildcard(_, star)] = &items[..]
        else {
            return None;
        };
        let (span, fields) = (star.wildcard_token.0.span, numbered_fields(self.before(), id));
        let names = self.resolution.stars.get(&span)?.iter().map(|it| &it.0);
        let is_read = self.resolution.sources.values().any(|it| it.oid == Some(id.owner()));
        if !is_read || !names.eq(fields.iter().map(|it| &it.1.name)) {
            return None;
        }
        let current = numbered_fields(self.after, id);
        self.constants.uses.extend(current.iter().map(|it| Object::Column(id.owner(), it.0)));
        Some(span)
    }
}
