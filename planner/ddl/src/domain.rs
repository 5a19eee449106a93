//! Domains: CREATE, ALTER, and the checks and defaults that their columns get.

use std::{collections::BTreeSet, sync::Arc};

pub use cortex_catalog::is_of_domain;
use cortex_catalog::new_table::empty_table;
use cortex_functions::{
    collation::Collation,
    quoting::in_quotes,
    scalar::{
        self,
        repeated::{EACH_ELEMENT, again, once},
        replace_columns,
    },
};
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{
        ColumnDefault, ColumnExtra, Domain, DomainCheck, DomainLevel, Schema, Table,
        TypeDefinition, UserType, deparse::Deparser, naming::choose, require_upgrade,
    },
};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, StorageId, TypeMod,
    descriptor::{CheckDescriptor, ColumnDescriptor},
};
use cortex_sql_parser::ddl::{AlterDomain, CreateDomain, DomainChange, DomainConstraint};

use super::{Ddl, Violation, Work, table::only};

/// Maximum nesting of domains. Each level adds checks to every column of the domain.
const LEVELS_MAX: usize = 100;

/// A constraint of a domain that stored values have not been checked against.
enum Unverified {
    NotNull,
    Check(ScalarExpr),
}

impl Ddl<'_> {
    /// Edits the default and the checks of each domain. `edit` returns true if it changed any.
    pub(crate) fn edit_domains(&mut self, edit: impl Fn(&Self, Vec<&mut ScalarExpr>) -> bool) {
        let domains = self.catalog.types.values().filter(|it| it.domain().is_some());
        for mut ty in Vec::from_iter(domains.map(|it| UserType::clone(it))) {
            if let TypeDefinition::Domain(domain) = &mut ty.definition
                && edit(self, domain.expressions_mut())
            {
                self.catalog.put_type(ty);
            }
        }
    }

    pub(crate) fn create_domain(&mut self, command: &CreateDomain) -> Result<(), PlanError> {
        let (base, over) = match &command.named_type {
            None => (command.ty, None),
            Some(named) => self.named_type(named)?,
        };
        if matches!(base.ty, SqlType::Unknown | SqlType::Void | SqlType::Record)
            && cortex_shard_api::value::row_type::RowTypeId::of(base).is_none()
        {
            let message =
                format!("\"{}\" is not a valid base type for a domain", base.ty.sql_name());
            return Err(PlanError::new(PlanErrorKind::DatatypeMismatch, message));
        }
        if let Some(over) = over {
            require_upgrade("a domain over a domain")?;
            if self.catalog.domain_levels(over).len() >= LEVELS_MAX {
                let message = format!("domains can be nested at most {LEVELS_MAX} deep");
                return Err(PlanError::new(PlanErrorKind::TooComplex, message));
            }
        }
        self.check_known(base.ty)?;
        let default = match &command.default {
            Some(default) => self.bind_default(&command.name.name, base, default)?,
            None => self.domain_default(over)?,
        };
        let collation =
            self.written_collation(command.collation, command.named_collation.as_ref())?;
        let collation = self.column_collation(base.ty, over, collation)?;
        let (not_null, checks) = (command.not_null, Vec::new());
        let mut domain = Domain { base, not_null, default, checks, collation, over };
        for check in &command.checks {
            self.add_domain_check(&command.name.name, &mut domain, check)?;
        }
        self.put_new_type(&command.name, TypeDefinition::Domain(domain))
    }

    /// Adds a constraint and returns its condition.
    fn add_domain_check(
        &self,
        domain_name: &str,
        domain: &mut Domain,
        check: &DomainConstraint,
    ) -> Result<ScalarExpr, PlanError> {
        let is_taken = |name: &str| domain.checks.iter().any(|check| check.name == name);
        let name = match &check.name {
            None => choose(domain_name, None, "check", is_taken),
            Some(name) if is_taken(name) => return Err(duplicate_constraint(name, domain_name)),
            Some(name) => name.clone(),
        };
        let not_valid = check.not_valid;
        if not_valid {
            require_upgrade("NOT VALID on a domain")?;
        }
        let mut over = self.value_alone(domain.base, domain.collation)?;
        over.columns[0].domain = domain.over;
        let expr = self.env.binder.check(&self.namespace(), &over, &check.expr.expr)?;
        let (oid, sql) = (self.catalog.ids.oid()?, check.expr.sql.clone());
        domain.checks.push(DomainCheck { oid, name, expr: expr.clone(), sql, not_valid });
        Ok(expr)
    }

    /// Returns the row over which domain constraints are bound. It contains only VALUE.
    pub(crate) fn value_alone(
        &self,
        ty: TypeMod,
        collation: Option<Collation>,
    ) -> Result<Table, PlanError> {
        let schema = Schema {
            oid: Oid::INVALID,
            name: String::new(),
            owner: Oid::INVALID,
            home: cortex_shard_api::ShardId::HOME,
            database: Oid::INVALID,
            grants: Default::default(),
        };
        let mut table = empty_table(Oid::INVALID, &schema, "domain", StorageId(0), Oid::INVALID);
        Arc::make_mut(&mut table.descriptor).columns.push(ColumnDescriptor {
            name: "value".to_owned(),
            ty,
            not_null: false,
            dropped: false,
            added_in: 1,
            missing: Datum::Null,
        });
        table.columns.push(ColumnExtra { collation, ..ColumnExtra::default() });
        Ok(table)
    }

    pub(crate) fn alter_domain(&mut self, command: &AlterDomain) -> Result<(), PlanError> {
        let mut ty = UserType::clone(&*self.user_type(&command.name)?);
        let (oid, name) = (ty.oid, ty.name.clone());
        let TypeDefinition::Domain(domain) = &mut ty.definition else {
            let message = format!("\"{name}\" is not a domain");
            return Err(PlanError::new(PlanErrorKind::WrongObjectType, message));
        };
        let default_before = domain.default.as_ref().map(|default| default.sql.clone());
        let unverified = self.change_domain(&name, domain, &command.change)?;
        if unverified.is_some()
            && let Some((table, column)) = self.column_with_field_of(oid)
        {
            return Err(PlanError::unsupported(
                format!("cannot alter type \"{name}\" because column \"{table}.{column}\" uses it"),
                "Add the constraint with NOT VALID, or change the column to another type first.",
            ));
        }
        self.catalog.put_type(ty);
        for table in self.tables_using_domain(oid) {
            self.work.push(Work::Lock(self.table_by_oid(table)?.descriptor.clone()));
            let mut table = self.next_version(table)?;
            if let Some(unverified) = &unverified {
                self.verify_domain(&table, (oid, &name), unverified)?;
            }
            for column in table.columns.iter_mut().filter(|column| column.domain == Some(oid)) {
                let is_alike = column.default.as_ref().map(|it| &it.sql) == default_before.as_ref();
                if matches!(command.change, DomainChange::SetDefault(_))
                    && column.inherits_default.unwrap_or(is_alike)
                {
                    self.inherit_default(column)?;
                }
            }
            self.add_domain_checks(&mut table);
            self.catalog.put_table(table);
        }
        Ok(())
    }

    /// Applies the change. Returns the constraint that stored values must now satisfy.
    fn change_domain(
        &mut self,
        name: &str,
        domain: &mut Domain,
        change: &DomainChange,
    ) -> Result<Option<Unverified>, PlanError> {
        let find = |domain: &Domain, check: &str| {
            domain.checks.iter().position(|other| other.name == check).ok_or_else(|| {
                let message = format!("constraint \"{check}\" of domain \"{name}\" does not exist");
                PlanError::new(PlanErrorKind::UndefinedObject, message)
            })
        };
        match change {
            DomainChange::AddCheck(check) => {
                let expr = self.add_domain_check(name, domain, check)?;
                return Ok((!check.not_valid).then_some(Unverified::Check(expr)));
            }
            DomainChange::ValidateCheck(check) => {
                let position = find(domain, check)?;
                domain.checks[position].not_valid = false;
                return Ok(Some(Unverified::Check(domain.checks[position].expr.clone())));
            }
            DomainChange::SetNotNull(not_null) => {
                let was_not_null = std::mem::replace(&mut domain.not_null, *not_null);
                return Ok((*not_null && !was_not_null).then_some(Unverified::NotNull));
            }
            DomainChange::DropCheck { name: check, if_exists } => match find(domain, check) {
                Ok(position) => {
                    let dropped = domain.checks.remove(position);
                    self.catalog.remove_comments(dropped.oid);
                }
                Err(error) if *if_exists => {
                    self.notice("00000", format!("{}, skipping", error.message));
                }
                Err(error) => return Err(error),
            },
            DomainChange::RenameCheck { name: check, to } => {
                let position = find(domain, check)?;
                if find(domain, to).is_ok() {
                    return Err(duplicate_constraint(to, name));
                }
                domain.checks[position].name.clone_from(to);
            }
            DomainChange::SetDefault(None) => domain.default = None,
            DomainChange::SetDefault(Some(default)) => {
                domain.default = self.bind_default(name, domain.base, default)?;
            }
        }
        Ok(None)
    }

    /// Returns the tables with a column that the domain constrains.
    pub(crate) fn tables_using_domain(&self, domain: Oid) -> BTreeSet<Oid> {
        let uses = |column: &ColumnExtra| self.level_of(column, domain).is_some();
        let tables = self.catalog.tables.values().filter(|table| table.columns.iter().any(uses));
        tables.map(|table| table.descriptor.oid).collect()
    }

    fn level_of(&self, column: &ColumnExtra, domain: Oid) -> Option<DomainLevel<'_>> {
        self.catalog.domain_levels(column.domain?).into_iter().find(|level| level.oid == domain)
    }

    /// Returns a copy of the default of a domain. An array of a domain has no default.
    fn domain_default(&self, domain: Option<Oid>) -> Result<Option<ColumnDefault>, PlanError> {
        let domain = domain.and_then(|domain| self.catalog.types.get(&domain)?.domain());
        domain.and_then(|it| it.default.clone()).map(|it| self.own_default(it)).transpose()
    }

    /// Replaces the default of a column with that of its domain, or with none.
    pub(crate) fn inherit_default(&self, column: &mut ColumnExtra) -> Result<(), PlanError> {
        column.default = self.domain_default(column.domain)?;
        column.inherits_default = column.domain.map(|_| true);
        Ok(())
    }

    /// Replaces the checks that a table has for the domains of its columns.
    pub(crate) fn add_domain_checks(&self, table: &mut Table) {
        let mut texts = std::mem::take(&mut table.check_sql).into_iter();
        let descriptor = Arc::make_mut(&mut table.descriptor);
        let own: Vec<(CheckDescriptor, String)> = std::mem::take(&mut descriptor.checks)
            .into_iter()
            .map(|check| (check, texts.next().unwrap_or_default()))
            .filter(|(check, _)| !is_of_domain(check))
            .collect();
        (descriptor.checks, table.check_sql) = own.into_iter().unzip();
        for (position, extra) in table.columns.iter().enumerate() {
            let Some(domain) = extra.domain else { continue };
            let column = ScalarExpr::Column { position, ty: descriptor.columns[position].ty };
            for level in self.catalog.domain_levels(domain) {
                for expr in conditions(level, &column) {
                    let name = level.reported_as.to_owned();
                    descriptor.checks.push(CheckDescriptor { oid: Oid::INVALID, name, expr });
                    table.check_sql.push(String::new());
                }
            }
        }
    }

    /// Whether a constant satisfies the constraints of the domain, if there is one.
    pub(crate) fn satisfies_domain(&self, domain: Option<Oid>, value: &Datum, ty: TypeMod) -> bool {
        let value = ScalarExpr::Literal { value: value.clone(), ty };
        let levels = domain.into_iter().flat_map(|domain| self.catalog.domain_levels(domain));
        let mut all = levels.flat_map(|level| conditions(level, &value));
        all.all(|condition| scalar::evaluate(&condition, &[], &[], self.env.eval).is_ok())
    }

    /// Checks the stored values of a domain in one table.
    fn verify_domain(
        &mut self,
        table: &Table,
        (domain, name): (Oid, &str),
        unverified: &Unverified,
    ) -> Result<(), PlanError> {
        let descriptor = &table.descriptor;
        for (position, extra) in table.columns.iter().enumerate() {
            let Some(level) = self.level_of(extra, domain) else { continue };
            let (table, column) =
                (descriptor.name.clone(), descriptor.columns[position].name.clone());
            if level.of_elements {
                let message = format!(
                    "cannot alter type \"{name}\" because column \"{table}.{column}\" uses it"
                );
                return Err(PlanError::new(PlanErrorKind::Unsupported, message));
            }
            let (condition, violation) = match unverified {
                Unverified::NotNull => (
                    format!("{} IS NULL", in_quotes(&column)),
                    Violation::NotNull { table, column },
                ),
                Unverified::Check(expr) => {
                    let columns = std::slice::from_ref(&column);
                    let holds = Deparser { catalog: &self.catalog, columns, pretty: false }
                        .rebindable(&cortex_query_planner::catalog::written_calls::unmarked(expr));
                    (format!("NOT ({holds})"), Violation::Domain { table, column })
                }
            };
            let sql = format!("SELECT 1 FROM {} WHERE {condition} LIMIT 1", only(descriptor));
            self.verify(sql, violation);
        }
        Ok(())
    }
}

/// Returns expressions that are true, or fail because the value violates a constraint of the level.
pub(crate) fn conditions(level: DomainLevel<'_>, whole: &ScalarExpr) -> Vec<ScalarExpr> {
    let DomainLevel { domain, reported_as, of_elements, .. } = level;
    let value = if of_elements { again(EACH_ELEMENT, domain.base) } else { whole.clone() };
    let text = |text: &str| ScalarExpr::literal(Datum::Text(text.into()), SqlType::Text);
    let call = |function: &str, args| {
        let ty = TypeMod::plain(SqlType::Bool);
        let call = ScalarExpr::Call { function: function.to_owned(), args, ty };
        if of_elements { once(EACH_ELEMENT, whole.clone(), call) } else { call }
    };
    let mut conditions = Vec::new();
    if domain.not_null {
        let is_there = ScalarExpr::Not(Box::new(ScalarExpr::IsNull(Box::new(value.clone()))));
        conditions.push(call("domain_not_null(bool,text)", vec![is_there, text(reported_as)]));
    }
    for check in &domain.checks {
        let holds = replace_columns(&check.expr, &|_| value.clone());
        let args = vec![holds, text(reported_as), text(&check.name)];
        conditions.push(call("domain_check(bool,text,text)", args));
    }
    conditions
}

fn duplicate_constraint(name: &str, domain: &str) -> PlanError {
    let message = format!("constraint \"{name}\" for domain \"{domain}\" already exists");
    PlanError::new(PlanErrorKind::DuplicateObject, message)
}
