//! ALTER COLUMN: default, NOT NULL, type, identity.

use std::sync::Arc;

use cortex_functions::{collation::Collation, quoting::in_quotes, scalar::columns_of};
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{Identity, Table, deparse, deparse::Deparser},
};
use cortex_shard_api::{Datum, Oid, ScalarExpr, SqlType, TableDescriptor, TypeMod};
use cortex_sql_parser::ddl::{SequenceOptions, SourceExpr};
use sqlparser::ast::{Expr, Ident};

use super::{
    Ddl, Violation, Work,
    constraint::check_key_defaults,
    domain::is_of_domain,
    generated::generated_from,
    placement::same_columns,
    sequence::{identity_sequence, nextval, nextval_sequence},
    table::{check_identity_type, check_ordered, column_position, only},
    ttl::check_type,
};

/// Consecutive type changes of one statement. They read the same old row and share one rewrite.
pub(crate) struct TypeChanges {
    /// The table before the first change.
    original: Arc<Table>,
    columns: Vec<usize>,
    /// Position of the rewrite in `Ddl::work`, once a change needs one.
    rewrite: Option<usize>,
}

impl Ddl<'_> {
    pub(crate) fn set_default(
        &mut self,
        oid: Oid,
        column: &str,
        default: Option<&SourceExpr>,
    ) -> Result<(), PlanError> {
        let mut table = self.next_version(oid)?;
        let position = column_position(&table, column)?;
        if table.columns[position].identity.is_some() {
            let hint = "Use ALTER TABLE ... ALTER COLUMN ... DROP IDENTITY instead.";
            let error = identity_error(&table, column);
            return Err(if default.is_none() { error.with_hint(hint) } else { error });
        }
        if table.descriptor.generation(position).is_some() {
            let message = format!(
                "column \"{column}\" of relation \"{}\" is a generated column",
                table.descriptor.name
            );
            let error = PlanError::new(PlanErrorKind::Syntax, message);
            let hint = "Use ALTER TABLE ... ALTER COLUMN ... DROP EXPRESSION instead.";
            return Err(if default.is_none() { error.with_hint(hint) } else { error });
        }
        let ty = table.descriptor.columns[position].ty;
        self.set_column_default(&mut table.columns[position], column, ty, default)?;
        check_key_defaults(&table)?;
        self.catalog.put_table(table);
        Ok(())
    }

    pub(crate) fn set_not_null(
        &mut self,
        oid: Oid,
        column: &str,
        not_null: bool,
    ) -> Result<(), PlanError> {
        let mut table = self.next_version(oid)?;
        let position = column_position(&table, column)?;
        if table.descriptor.columns[position].not_null == not_null {
            return Ok(());
        }
        if !not_null {
            if table.columns[position].identity.is_some() {
                return Err(identity_error(&table, column));
            }
            if table.descriptor.primary_key.contains(&position) {
                return Err(PlanError::new(
                    PlanErrorKind::InvalidTableDefinition,
                    format!("column \"{column}\" is in a primary key"),
                ));
            }
            super::publication::refuse_nullable(&table, position)?;
        }
        if not_null {
            self.verify_not_null(&table, position);
        }
        Arc::make_mut(&mut table.descriptor).columns[position].not_null = not_null;
        self.catalog.put_table(table);
        Ok(())
    }

    pub(crate) fn set_type(
        &mut self,
        oid: Oid,
        column: &str,
        (ty, domain, collation): (TypeMod, Option<Oid>, Option<Collation>),
        using: Option<&SourceExpr>,
        changes: &mut Option<TypeChanges>,
    ) -> Result<(), PlanError> {
        let mut table = self.next_version(oid)?;
        let position = column_position(&table, column)?;
        let original = self.table_by_oid(oid)?;
        changes.take_if(|changes| changes.columns.contains(&position));
        let changes =
            changes.get_or_insert(TypeChanges { original, columns: Vec::new(), rewrite: None });
        changes.columns.push(position);
        let old = table.descriptor.columns[position].ty;
        let extra = &table.columns[position];
        let has_same_order = collation == extra.collation;
        if old == ty && using.is_none() && domain == extra.domain && has_same_order {
            return Ok(());
        }
        self.check_known(ty.ty)?;
        for index in &table.descriptor.indexes {
            for (place, _) in
                index.columns.iter().enumerate().filter(|it| it.1.column == Some(position))
            {
                self.check_new_key_type(&table, index, place, ty.ty)?;
            }
        }
        let is_indexed = (table.descriptor.ordered_indexes())
            .any(|(_, index)| index.columns.iter().any(|key| key.column == Some(position)));
        if table.descriptor.primary_key.contains(&position) || is_indexed {
            check_ordered(ty.ty)?;
        }
        if using.is_some() && table.descriptor.generation(position).is_some() {
            return Err(PlanError::new(
                PlanErrorKind::InvalidColumnDefinition,
                "cannot specify USING when altering type of generated column",
            )
            .with_detail(format!("Column \"{column}\" is a generated column.")));
        }
        if let Some(sequence) = identity_sequence(&table, position) {
            check_identity_type(ty, domain)?;
            let options = SequenceOptions { ty: Some(ty.ty), ..SequenceOptions::default() };
            self.change_sequence(sequence, &options)?;
        }
        table.columns[position].domain = domain;
        table.columns[position].collation = collation;
        for name in cortex_sql_parser::ddl::STORAGE_HINTS {
            self.set_hint(&mut table, position, name, None);
        }
        self.refuse_under_views(
            &table,
            position,
            "cannot alter type of a column used by a view or rule",
        )?;
        if let Some(generated) = generated_from(&table, position).first() {
            let generated = &table.descriptor.columns[*generated].name;
            return Err(PlanError::new(
                PlanErrorKind::Unsupported,
                "cannot alter type of a column used by a generated column",
            )
            .with_detail(format!(
                "Column \"{column}\" is used by generated column \"{generated}\"."
            )));
        }
        if table.descriptor.ttl == Some(position) {
            check_type(column, ty)?;
        }
        if using.is_some() {
            self.catalog.edit_dropped(|it| it.table == oid, |it| _ = it.converted.insert(position));
        }
        let from = table.descriptor.clone();
        let conversion = self.type_conversion(&changes.original, position, ty, using)?;
        Arc::make_mut(&mut table.descriptor).columns[position].ty = ty;
        if let Some(rule) = table.hints.columns.get(&position).and_then(|it| it.get("merge")) {
            crate::storage_hints::check_merge_option(&table, position, "merge", rule)?;
        }
        if from.shard_key().contains(&position) && !is_same_stored(old, ty) {
            self.regroup(&mut table)?;
        }
        match table.columns[position].own_default() {
            Some(_) => self.convert_default(&mut table, position, ty)?,
            None => self.inherit_default(&mut table.columns[position])?,
        }
        self.convert_generation(&mut table, position)?;
        self.add_domain_checks(&mut table);
        let before = table.descriptor.checks.clone();
        self.rebind_checks(&mut table, position)?;
        self.rebind_indexes(&mut table, position)?;
        self.rebind_statistics(&mut table, position)?;
        if let Some(at) = changes.rewrite {
            self.move_storage(&mut table)?;
            if let Work::Convert { to, columns, .. } = &mut self.work[at] {
                *to = table.descriptor.clone();
                Arc::make_mut(columns)[position] = conversion;
            }
            self.catalog.put_table(table);
            return Ok(());
        }
        let keeps_letters = letter_functions(&from) == letter_functions(&table.descriptor);
        if using.is_none() && domain.is_none() && is_same_stored(old, ty) && keeps_letters {
            self.verify_length(&table, position, old, ty);
            self.catalog.put_table(table.clone());
            // Comparisons can have other results in another collation.
            let checks = before.iter().zip(&table.descriptor.checks).enumerate();
            for (place, (before, now)) in checks.filter(|_| !has_same_order) {
                if format!("{:?}", before.expr) != format!("{:?}", now.expr) {
                    self.verify_check(&table, place);
                }
            }
            return Ok(());
        }
        self.move_storage(&mut table)?;
        let mut columns = same_columns(&from).to_vec();
        columns[position] = conversion;
        changes.rewrite = Some(self.work.len());
        self.work.push(Work::Convert {
            from,
            to: table.descriptor.clone(),
            columns: columns.into(),
        });
        self.catalog.put_table(table);
        Ok(())
    }

    /// The new value of the column over the old row.
    fn type_conversion(
        &self,
        table: &Table,
        position: usize,
        ty: TypeMod,
        using: Option<&SourceExpr>,
    ) -> Result<ScalarExpr, PlanError> {
        let column = &table.descriptor.columns[position].name;
        let plain = Expr::Identifier(Ident::with_quote('"', column));
        let expr = using.map_or(&plain, |using| &using.expr);
        let bound = self.env.binder.conversion(&self.namespace(), table, column, ty, expr);
        bound.map_err(|error| {
            if error.kind != PlanErrorKind::DatatypeMismatch {
                return error;
            }
            let name = cortex_shard_api::value::text::type_name(ty);
            if using.is_some() {
                return PlanError::new(
                    PlanErrorKind::DatatypeMismatch,
                    format!(
                        "result of USING clause for column \"{column}\" cannot be cast automatically to type {name}"
                    ),
                )
                .with_hint("You might need to add an explicit cast.");
            }
            PlanError::new(
                PlanErrorKind::DatatypeMismatch,
                format!("column \"{column}\" cannot be cast automatically to type {name}"),
            )
            .with_hint(format!("You might need to specify \"USING {column}::{name}\"."))
        })
    }

    fn convert_default(
        &self,
        table: &mut Table,
        position: usize,
        ty: TypeMod,
    ) -> Result<(), PlanError> {
        // The default of a generated column only holds an OID.
        let is_generated = table.descriptor.generation(position).is_some();
        let Some(default) = &mut table.columns[position].default else { return Ok(()) };
        if is_generated {
            default.expr = ScalarExpr::Literal { value: Datum::Null, ty };
            return Ok(());
        }
        default.expr = match nextval_sequence(&default.expr) {
            Some(sequence) => nextval(sequence, ty),
            None => {
                let from = default.expr.ty();
                if !cortex_functions::registry::can_cast(
                    from.ty,
                    ty.ty,
                    cortex_functions::registry::CastContext::Assignment,
                ) {
                    return Err(PlanError::new(
                        PlanErrorKind::DatatypeMismatch,
                        format!(
                            "default for column \"{}\" cannot be cast automatically to type {}",
                            table.descriptor.columns[position].name,
                            cortex_shard_api::value::text::type_name(ty)
                        ),
                    ));
                }
                ScalarExpr::Cast { arg: Box::new(default.expr.clone()), to: ty, explicit: false }
            }
        };
        Ok(())
    }

    /// A generated column computes values of its new type.
    fn convert_generation(&self, table: &mut Table, position: usize) -> Result<(), PlanError> {
        let Some(expr) = table.descriptor.generation(position) else { return Ok(()) };
        let expr = self.reread(table, expr)?;
        let column = &table.descriptor.columns[position];
        let (name, ty) = (&column.name, column.ty);
        let expr = self.env.binder.generation(&self.namespace(), table, name, ty, &expr)?;
        for generated in &mut Arc::make_mut(&mut table.descriptor).generated {
            if generated.column == position {
                generated.expr = expr.clone();
            }
        }
        Ok(())
    }

    /// Overloads may differ for the new type, so the column's checks are bound again from their
    /// text. Other checks stay as they are: a changed expression would be verified again.
    fn rebind_checks(&self, table: &mut Table, position: usize) -> Result<(), PlanError> {
        let namespace = self.namespace();
        let mut checks = table.descriptor.checks.clone();
        for check in checks.iter_mut().filter(|check| !is_of_domain(check)) {
            if !columns_of(&check.expr).contains(&position) {
                continue;
            }
            let expr = self.reread(table, &check.expr)?;
            check.expr = self.env.binder.check(&namespace, table, &expr)?;
        }
        Arc::make_mut(&mut table.descriptor).checks = checks;
        Ok(())
    }

    /// Converts a bound expression over the table back to syntax.
    pub(crate) fn reread(&self, table: &Table, expr: &ScalarExpr) -> Result<Expr, PlanError> {
        let names = deparse::column_names(table);
        let deparser = Deparser { catalog: &self.catalog, columns: &names, pretty: false };
        let text = deparser.rebindable(expr);
        cortex_sql_parser::parse_stored_expr(&text).map_err(|error| {
            PlanError::new(
                PlanErrorKind::Internal,
                format!("expression {text} of table \"{}\": {error}", table.descriptor.name),
            )
        })
    }

    /// Verifies that existing values fit a shorter varchar(n).
    fn verify_length(&mut self, table: &Table, position: usize, old: TypeMod, new: TypeMod) {
        let Some(limit) = new.char_limit() else { return };
        if old.char_limit().is_some_and(|old| old <= limit) {
            return;
        }
        let sql = format!(
            "SELECT 1 FROM {} WHERE char_length({}) > {limit} LIMIT 1",
            only(&table.descriptor),
            in_quotes(&table.descriptor.columns[position].name)
        );
        let ty = cortex_shard_api::value::text::type_name(new);
        self.verify(sql, Violation::TooLong { ty });
    }

    pub(crate) fn add_identity(
        &mut self,
        oid: Oid,
        column: &str,
        identity: Identity,
        options: &SequenceOptions,
    ) -> Result<(), PlanError> {
        let mut table = self.next_version(oid)?;
        let position = column_position(&table, column)?;
        let name = &table.descriptor.name;
        check_identity_type(table.descriptor.columns[position].ty, table.columns[position].domain)?;
        let invalid = |message: String| PlanError::new(PlanErrorKind::WrongState, message);
        if !table.descriptor.columns[position].not_null {
            return Err(invalid(format!(
                "column \"{column}\" of relation \"{name}\" must be declared NOT NULL before identity can be added"
            )));
        }
        if table.columns[position].identity.is_some() {
            return Err(invalid(format!(
                "column \"{column}\" of relation \"{name}\" is already an identity column"
            )));
        }
        if table.columns[position].default.is_some() {
            return Err(invalid(format!(
                "column \"{column}\" of relation \"{name}\" already has a default value"
            )));
        }
        table.columns[position] = self.identity_extra(&table, position, identity, options)?;
        check_key_defaults(&table)?;
        self.catalog.put_table(table);
        Ok(())
    }

    pub(crate) fn set_identity(
        &mut self,
        oid: Oid,
        column: &str,
        identity: Option<Identity>,
        options: &SequenceOptions,
    ) -> Result<(), PlanError> {
        let mut table = self.next_version(oid)?;
        let position = column_position(&table, column)?;
        let sequence =
            identity_sequence(&table, position).ok_or_else(|| not_identity(&table, column))?;
        if identity.is_some() {
            table.columns[position].identity = identity;
            self.catalog.put_table(table);
        }
        self.change_sequence(sequence, options)
    }

    pub(crate) fn drop_identity(
        &mut self,
        oid: Oid,
        column: &str,
        if_exists: bool,
    ) -> Result<(), PlanError> {
        let mut table = self.next_version(oid)?;
        let position = column_position(&table, column)?;
        if table.columns[position].identity.is_none() {
            let error = not_identity(&table, column);
            if if_exists {
                self.notice("00000", format!("{}, skipping", error.message));
                return Ok(());
            }
            return Err(error);
        }
        table.columns[position] = Default::default();
        self.catalog.put_table(table);
        let owned: Vec<Oid> = self
            .catalog
            .sequences_of(oid)
            .filter(|sequence| sequence.owned_by == Some((oid, position)))
            .map(|sequence| sequence.oid)
            .collect();
        self.drop_relations(&owned, false)
    }
}

/// Whether values of both types are stored, ordered and compared alike.
fn is_same_stored(old: TypeMod, new: TypeMod) -> bool {
    let strings = |ty| matches!(ty, SqlType::Text | SqlType::Varchar);
    if strings(old.ty) && strings(new.ty) {
        return true;
    }
    match (old.ty, new.ty) {
        // A wider numeric(p, s) of the same scale, or no limit at all.
        (SqlType::Numeric, SqlType::Numeric) => {
            match (old.numeric_limits(), new.numeric_limits()) {
                (_, None) => true,
                (Some((precision, scale)), Some((new_precision, new_scale))) => {
                    scale == new_scale && precision <= new_precision
                }
                (None, Some(_)) => false,
            }
        }
        (a, b) => a == b && new.typmod == -1 && a != SqlType::Bpchar,
    }
}

fn identity_error(table: &Table, column: &str) -> PlanError {
    PlanError::new(
        PlanErrorKind::Syntax,
        format!(
            "column \"{column}\" of relation \"{}\" is an identity column",
            table.descriptor.name
        ),
    )
}

fn not_identity(table: &Table, column: &str) -> PlanError {
    PlanError::new(
        PlanErrorKind::WrongState,
        format!(
            "column \"{column}\" of relation \"{}\" is not an identity column",
            table.descriptor.name
        ),
    )
}

/// Returns the calls in indexes and checks whose results depend on the collation of a column.
fn letter_functions(table: &TableDescriptor) -> Vec<String> {
    let indexed = table
        .indexes
        .iter()
        .flat_map(|index| index.expressions.iter().map(|it| &it.expr).chain(&index.predicate));
    let checked = table.checks.iter().map(|it| &it.expr);
    indexed.chain(checked).flat_map(ScalarExpr::letter_functions).collect()
}
