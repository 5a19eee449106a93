//! Sequences, serial and identity columns.

pub use cortex_catalog::expressions::nextval_sequence;
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{ColumnDefault, Schema, Sequence, Table, require_upgrade},
};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, TypeMod,
    client::{SequenceSpec, SequenceState},
};
use cortex_sql_parser::ddl::{ObjectKind, QualifiedName, SequenceOptions};

use super::{Ddl, Work, table::column_position};

impl Ddl<'_> {
    pub(crate) fn create_sequence(
        &mut self,
        name: &QualifiedName,
        if_not_exists: bool,
        options: &SequenceOptions,
    ) -> Result<(), PlanError> {
        let schema = self.creation_schema(name)?;
        if self.name_taken(&schema, &name.name, if_not_exists)? {
            return Ok(());
        }
        let owned_by = match &options.owned_by {
            Some(Some((table, column))) => Some(self.owner_column(schema.oid, table, column)?),
            Some(None) | None => None,
        };
        let mut sequence = self.new_sequence(&schema, &name.name, options, owned_by)?;
        sequence.unlogged =
            options.unlogged == Some(true) && self.declare_unlogged(schema.oid, &name.name)?;
        if let Some(Some(value)) = options.restart {
            self.set_counter(&sequence, value)?;
        }
        self.catalog.put_sequence(sequence);
        Ok(())
    }

    /// Resolves OWNED BY for a sequence in `schema`.
    fn owner_column(
        &self,
        schema: Oid,
        table: &QualifiedName,
        column: &str,
    ) -> Result<(Oid, usize), PlanError> {
        let table = self.table(table)?;
        if table.schema != schema {
            let message = "sequence must be in same schema as table it is linked to";
            return Err(PlanError::new(PlanErrorKind::WrongState, message));
        }
        Ok((table.descriptor.oid, column_position(&table, column)?))
    }

    /// Fails with 0A000 if the sequence belongs to an identity column.
    fn refuse_identity_sequence(&self, sequence: &Sequence) -> Result<(), PlanError> {
        let Some((table, position)) = sequence.owned_by else { return Ok(()) };
        let table = self.table_by_oid(table)?;
        if identity_sequence(&table, position) != Some(sequence.oid) {
            return Ok(());
        }
        let message = "cannot change ownership of identity sequence";
        Err(PlanError::new(PlanErrorKind::Unsupported, message).with_detail(format!(
            "Sequence \"{}\" is linked to table \"{}\".",
            sequence.name, table.descriptor.name
        )))
    }

    pub(crate) fn alter_sequence(
        &mut self,
        name: &QualifiedName,
        if_exists: bool,
        options: &SequenceOptions,
    ) -> Result<(), PlanError> {
        match self.lookup(name)? {
            Some(oid) if self.kind_of(oid) == ObjectKind::Sequence => {
                self.change_sequence(oid, options)
            }
            Some(_) => Err(PlanError::new(
                PlanErrorKind::WrongObjectType,
                format!("\"{}\" is not a sequence", name.name),
            )),
            None if if_exists => {
                self.notice(
                    "00000",
                    format!("relation \"{}\" does not exist, skipping", name.name),
                );
                Ok(())
            }
            None => Err(super::undefined_relation(name)),
        }
    }

    /// Applies the specified options. RESTART uses a new counter, so that a rollback keeps the old
    /// one.
    pub(crate) fn change_sequence(
        &mut self,
        oid: Oid,
        options: &SequenceOptions,
    ) -> Result<(), PlanError> {
        let Some(sequence) = self.catalog.sequences.get(&oid) else { return Ok(()) };
        let mut sequence = Sequence::clone(sequence);
        let (old_low, old_high) = type_bounds(sequence.ty);
        sequence.ty = options.ty.unwrap_or(sequence.ty);
        let (low, high) = type_bounds(sequence.ty);
        // A process of the earlier release would drop `restart_at`.
        match options.start {
            Some(start) if require_upgrade("START WITH").is_err() => sequence.spec.start = start,
            start => sequence.restart_at = start.or(sequence.restart_at),
        }
        let (start, bounds) = (sequence.start(), (sequence.spec.min, sequence.spec.max));
        let spec = &mut sequence.spec;
        spec.increment = options.increment.unwrap_or(spec.increment);
        let (min, max) = default_bounds(sequence.ty, spec.increment);
        // A bound that was the limit of the old type becomes the limit of the new type.
        spec.min = match options.min {
            Some(given) => given.unwrap_or(min),
            None if spec.min == old_low => low,
            None => spec.min,
        };
        spec.max = match options.max {
            Some(given) => given.unwrap_or(max),
            None if spec.max == old_high => high,
            None => spec.max,
        };
        spec.cycle = options.cycle.unwrap_or(spec.cycle);
        check_spec(&SequenceSpec { start, ..spec.clone() }, sequence.ty)?;
        sequence.cache = check_cache(options.cache.unwrap_or(sequence.cache))?;
        if let Some(owned_by) = &options.owned_by {
            self.refuse_identity_sequence(&sequence)?;
            sequence.owned_by = match owned_by {
                Some((table, column)) => Some(self.owner_column(sequence.schema, table, column)?),
                None => None,
            };
        }
        if let Some(restart) = options.restart {
            sequence.restart(&self.catalog.ids)?;
            self.set_counter(&sequence, restart.unwrap_or(start))?;
        } else if sequence.spec.min > bounds.0 || sequence.spec.max < bounds.1 {
            self.work
                .push(Work::CheckSequence { shard: sequence.home, spec: sequence.spec.clone() });
        }
        self.catalog.put_sequence(sequence);
        Ok(())
    }

    /// Makes `value` the next value of a sequence with a new counter.
    fn set_counter(&mut self, sequence: &Sequence, value: i64) -> Result<(), PlanError> {
        check_counter(&sequence.spec, value)?;
        let state = SequenceState { last_value: value, ..SequenceState::default() };
        self.work.push(Work::SetSequence {
            shard: sequence.home,
            spec: sequence.spec.clone(),
            state,
        });
        Ok(())
    }

    /// Creates the sequence of a serial or identity column and returns its `nextval` call.
    pub(crate) fn sequence_default(
        &mut self,
        table: &Table,
        position: usize,
        options: &SequenceOptions,
    ) -> Result<ColumnDefault, PlanError> {
        let column = &table.descriptor.columns[position];
        let column_type = column.ty;
        let schema = self.schema(&table.descriptor.schema)?;
        let name = match &options.name {
            Some(name) => name.name.clone(),
            None => self.catalog.choose_relation_name(
                schema.oid,
                &table.descriptor.name,
                Some(&column.name),
                "seq",
            ),
        };
        self.name_taken(&schema, &name, false)?;
        let mut options = options.clone();
        options.ty = options.ty.or(Some(column_type.ty));
        let owned_by = Some((table.descriptor.oid, position));
        let mut sequence = self.new_sequence(&schema, &name, &options, owned_by)?;
        sequence.unlogged = match options.unlogged {
            Some(unlogged) => unlogged && self.declare_unlogged(schema.oid, &name)?,
            None => table.unlogged,
        };
        let oid = sequence.oid;
        self.catalog.put_sequence(sequence);
        Ok(ColumnDefault {
            oid: self.catalog.ids.oid()?,
            expr: nextval(oid, column_type),
            sql: format!("nextval('{name}'::regclass)"),
        })
    }

    /// Builds and validates a sequence from its options.
    pub(crate) fn new_sequence(
        &self,
        schema: &Schema,
        name: &str,
        options: &SequenceOptions,
        owned_by: Option<(Oid, usize)>,
    ) -> Result<Sequence, PlanError> {
        let ty = options.ty.unwrap_or(SqlType::Int8);
        let increment = options.increment.unwrap_or(1);
        let (min, max) = default_bounds(ty, increment);
        let spec = SequenceSpec {
            storage: self.catalog.ids.storage()?,
            start: 0,
            increment,
            min: options.min.flatten().unwrap_or(min),
            max: options.max.flatten().unwrap_or(max),
            cycle: options.cycle.unwrap_or(false),
        };
        let start = options.start.unwrap_or(if increment > 0 { spec.min } else { spec.max });
        let spec = SequenceSpec { start, ..spec };
        check_spec(&spec, ty)?;
        Ok(Sequence {
            oid: self.catalog.ids.oid()?,
            schema: schema.oid,
            owner: self.env.current_role,
            name: name.to_owned(),
            ty,
            spec,
            cache: check_cache(options.cache.unwrap_or(1))?,
            home: schema.home,
            owned_by,
            restart_at: None,
            unlogged: false,
            grants: Default::default(),
        })
    }
}

/// `nextval(sequence)` cast to a column's type.
pub(crate) fn nextval(sequence: Oid, column: TypeMod) -> ScalarExpr {
    let call = ScalarExpr::Call {
        function: "nextval(regclass)".to_owned(),
        args: vec![ScalarExpr::literal(Datum::Oid(sequence.0), SqlType::Regclass)],
        ty: TypeMod::plain(SqlType::Int8),
    };
    if column.ty == SqlType::Int8 {
        return call;
    }
    ScalarExpr::Cast { arg: Box::new(call), to: column, explicit: false }
}

/// Returns the sequence of an identity column, or `None` for any other column.
pub(crate) fn identity_sequence(table: &Table, position: usize) -> Option<Oid> {
    let extra = table.columns.get(position).filter(|extra| extra.identity.is_some())?;
    nextval_sequence(&extra.default.as_ref()?.expr)
}

pub(crate) fn default_bounds(ty: SqlType, increment: i64) -> (i64, i64) {
    let (low, high) = type_bounds(ty);
    if increment > 0 { (1, high) } else { (low, -1) }
}

fn type_bounds(ty: SqlType) -> (i64, i64) {
    match ty {
        SqlType::Int2 => (i16::MIN.into(), i16::MAX.into()),
        SqlType::Int4 => (i32::MIN.into(), i32::MAX.into()),
        _ => (i64::MIN, i64::MAX),
    }
}

/// Fails with 22023 if the counter of a sequence would be outside of its limits.
pub fn check_counter(spec: &SequenceSpec, value: i64) -> Result<(), PlanError> {
    let limit = match value {
        _ if value < spec.min => format!("less than MINVALUE ({})", spec.min),
        _ if value > spec.max => format!("greater than MAXVALUE ({})", spec.max),
        _ => return Ok(()),
    };
    Err(bad(format!("RESTART value ({value}) cannot be {limit}")))
}

pub(crate) fn check_cache(cache: i64) -> Result<i64, PlanError> {
    if cache < 1 {
        return Err(bad(format!("CACHE ({cache}) must be greater than zero")));
    }
    Ok(cache)
}

/// PostgreSQL's checks of a sequence's numbers.
pub(crate) fn check_spec(spec: &SequenceSpec, ty: SqlType) -> Result<(), PlanError> {
    if spec.increment == 0 {
        return Err(bad("INCREMENT must not be zero".to_owned()));
    }
    let (low, high) = type_bounds(ty);
    let name = ty.sql_name();
    if !(low..=high).contains(&spec.max) {
        return Err(bad(format!(
            "MAXVALUE ({}) is out of range for sequence data type {name}",
            spec.max
        )));
    }
    if !(low..=high).contains(&spec.min) {
        return Err(bad(format!(
            "MINVALUE ({}) is out of range for sequence data type {name}",
            spec.min
        )));
    }
    if spec.min >= spec.max {
        return Err(bad(format!(
            "MINVALUE ({}) must be less than MAXVALUE ({})",
            spec.min, spec.max
        )));
    }
    if spec.start < spec.min {
        return Err(bad(format!(
            "START value ({}) cannot be less than MINVALUE ({})",
            spec.start, spec.min
        )));
    }
    if spec.start > spec.max {
        return Err(bad(format!(
            "START value ({}) cannot be greater than MAXVALUE ({})",
            spec.start, spec.max
        )));
    }
    Ok(())
}

fn bad(message: String) -> PlanError {
    PlanError::new(PlanErrorKind::InvalidParameterValue, message)
}
