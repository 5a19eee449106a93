//! Plans CREATE INDEX ... USING hnsw or ivfflat, with pgvector's operator classes, parameters and
//! errors.
//!
//! Shards build a vector index from their rows once the catalog contains it, so this module only
//! records the definition.

use std::{collections::BTreeSet, sync::Arc};

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{
        Table, deparse,
        vector_classes::{CLASSES, VectorMethod, class_of},
    },
    cortexql::metric_by_name,
};
use cortex_shard_api::{
    Oid, ScalarExpr, SqlType, TypeMod, ValueErrorKind,
    descriptor::{IndexColumn, IndexDescriptor, IndexMethod},
    value::vector::{DIMENSIONS_MAX, SPARSE_DIMENSIONS_MAX},
    vector::{Quantization, VectorEngine, VectorIndexSpec, VectorMetric},
};
use cortex_sql_parser::ddl::{CreateIndex, VectorIndexDefinition, unknown_parameter};
use sqlparser::ast::Expr;

use super::{Ddl, DdlNotice, Work, constraint::columns_of, index::Revisions, table::ascending};

/// pgvector's defaults and bounds.
const M: u16 = 16;
const M_RANGE: (u16, u16) = (2, 100);
const EF_CONSTRUCTION: u16 = 64;
const EF_CONSTRUCTION_RANGE: (u16, u16) = (4, 1_000);
const LISTS: u16 = 100;
const LISTS_RANGE: (u16, u16) = (1, 32_768);

/// Maximum dimensions of an indexed bit string.
const BITS_MAX: i32 = 64_000;

impl Ddl<'_> {
    pub(crate) fn create_vector_index(
        &mut self,
        command: &CreateIndex,
        mut table: Table,
        definition: &VectorIndexDefinition,
    ) -> Result<(), PlanError> {
        let options = Options::read(definition.method, &definition.options)?;
        let class = definition.class.as_ref().map(|class| class.name.as_str());
        let predicate = definition.predicate.as_ref().map(|predicate| &predicate.expr);
        let spec = self.vector_spec(&table, &definition.vector.expr, class, predicate, options)?;
        let column = deparse::index_column_name(&spec.vector, &table);
        let name = self.index_name(command, &table, &column);
        // Before the lock, so that the scan blocks no writer.
        self.verify_vector_index(&table, &name, &spec);
        let mut index = self.new_index(name, false, false, plain_column(&spec.vector))?;
        index.method = IndexMethod::Vector(Arc::new(spec));
        self.keep_written_keys(
            &mut table,
            &mut index,
            std::slice::from_ref(&definition.vector.expr),
        )?;
        if let Some(predicate) = predicate {
            self.keep_written_predicate(&mut table, &index, predicate)?;
        }
        if definition.method == VectorMethod::Ivfflat
            && !index.vector().is_some_and(|it| it.has_lists())
        {
            self.notices.push(graph_for_lists(&index.name));
        }
        self.created = Some(index.oid);
        self.choose_tablespace(&mut table, index.oid, definition.tablespace.as_deref());
        if !definition.options.is_empty() {
            table.index_options.insert(index.oid, definition.options.clone());
        }
        self.work.push(Work::Lock(table.descriptor.clone()));
        let descriptor = Arc::make_mut(&mut table.descriptor);
        descriptor.indexes.push(index);
        descriptor.version += 1;
        self.catalog.put_table(table);
        Ok(())
    }

    /// Applies SET or RESET of pgvector's parameters. Only the index's definition changes.
    pub(crate) fn set_vector_parameters<'a>(
        &mut self,
        mut table: Table,
        (index, engine): (Oid, VectorEngine),
        parameters: impl Iterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<(), PlanError> {
        let mut properties = table.index_properties(index);
        for (name, value) in parameters {
            if matches!(name, "engine" | "quantization") {
                return Err(PlanError::unsupported(
                    format!("parameter \"{name}\" of a vector index cannot be changed"),
                    "Drop the index and create it again.",
                ));
            }
            properties.options.retain(|it| it.0 != name);
            properties.options.extend(value.map(|it| (name.to_owned(), it.to_owned())));
            let message =
                format!("parameter \"{name}\" has no effect until the index is created again");
            self.notice("00000", message);
        }
        let method = match engine {
            VectorEngine::Ivfflat { .. } => VectorMethod::Ivfflat,
            VectorEngine::Graph | VectorEngine::HnswRs => VectorMethod::Hnsw,
        };
        Options::read(method, &properties.options)?.check_graph()?;
        table.set_index_properties(index, properties);
        self.catalog.put_table(table);
        Ok(())
    }

    fn vector_spec(
        &self,
        table: &Table,
        vector: &Expr,
        class: Option<&str>,
        predicate: Option<&Expr>,
        options: Options,
    ) -> Result<VectorIndexSpec, PlanError> {
        let vector = self.index_expression(table, vector)?;
        let metric = metric(options.method(), class, vector.ty().ty)?;
        let predicate = predicate.map(|it| self.index_predicate(table, it)).transpose()?;
        let quantization = options.quantization_for(vector.ty().ty, metric)?;
        let Options { m, ef_construction, engine, .. } = options;
        let dim = dimensions(&vector, options.method())?;
        options.check_graph()?;
        let spec = VectorIndexSpec {
            vector,
            predicate,
            metric,
            dim,
            m,
            ef_construction,
            quantization,
            engine,
        };
        if quantization == Quantization::Int4 {
            self.require_enforcement("quantization \"int4\"")?;
        }
        if spec.since() > self.env.version {
            return Err(PlanError::unsupported(
                "cannot create this index while a process runs an earlier release",
                "Upgrade all processes first: cortex.nodes lists them.",
            ));
        }
        Ok(spec)
    }

    /// Rebuilds the indexes on a column whose type changed, as CREATE INDEX would now. The entries
    /// of ordered indexes are written with their rows.
    pub(crate) fn rebind_indexes(
        &self,
        table: &mut Table,
        position: usize,
    ) -> Result<(), PlanError> {
        let mut indexes = table.descriptor.indexes.clone();
        for index in &mut indexes {
            if names_column(table, index, position) {
                self.rebind_index(table, index, Revisions::Stored)?;
            }
        }
        Arc::make_mut(&mut table.descriptor).indexes = indexes;
        Ok(())
    }

    /// Binds the keys and the predicate of an index again from their text.
    pub(crate) fn rebind_index(
        &self,
        table: &mut Table,
        index: &mut IndexDescriptor,
        revisions: Revisions,
    ) -> Result<(), PlanError> {
        let keys = table.written_keys(index).into_iter().map(|it| self.reread(table, it));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        let predicate = table.written_predicate(index);
        let predicate = predicate.map(|it| self.reread(table, it)).transpose()?;
        if let (Some(spec), [vector]) = (index.vector(), &keys[..]) {
            let (class, options) = (class_of(spec), Options::of(spec));
            let spec = self.vector_spec(table, vector, Some(class), predicate.as_ref(), options)?;
            index.method = IndexMethod::Vector(Arc::new(spec));
            index.storage = self.catalog.ids.storage()?;
        } else {
            self.rebind_ordered_index(table, index, &keys, predicate.as_ref(), revisions)?;
        }
        if let Some(predicate) = &predicate {
            self.keep_written_predicate(table, index, predicate)?;
        }
        self.keep_written_keys(table, index, &keys)
    }
}

/// True if the definition of an index has a column, even as an argument that its function ignores.
pub(crate) fn names_column(table: &Table, index: &IndexDescriptor, position: usize) -> bool {
    let mut used = columns_of_index(index);
    table.written_expressions(index).for_each(|it| columns_of(it, &mut used));
    used.contains(&position)
}

/// Returns the columns that an index reads, including those only in its expression or predicate.
pub fn columns_of_index(index: &IndexDescriptor) -> BTreeSet<usize> {
    let mut used = index.columns.iter().filter_map(|column| column.column).collect();
    index.expressions.iter().for_each(|expression| columns_of(&expression.expr, &mut used));
    index.predicate.iter().for_each(|predicate| columns_of(predicate, &mut used));
    if let Some(spec) = index.vector() {
        columns_of(&spec.vector, &mut used);
        spec.predicate.iter().for_each(|predicate| columns_of(predicate, &mut used));
    }
    used
}

/// Validates the storage parameter `metric`, which sets CortexQL's distance metric for `embedding`.
/// That column must exist. An index on it with another metric would never be used.
pub(crate) fn check_metric(table: &Table) -> Result<(), PlanError> {
    let Some(metric) = table.option("metric").and_then(metric_by_name) else { return Ok(()) };
    let descriptor = &table.descriptor;
    let embedding = descriptor.column("embedding");
    let Some(embedding) = embedding.filter(|at| descriptor.columns[*at].ty.ty == SqlType::Vector)
    else {
        return Err(invalid("parameter \"metric\" needs a column \"embedding\" of type vector")
            .with_detail("The parameter sets the distance metric of a vector collection."));
    };
    let over_it = descriptor.indexes.iter().filter_map(|index| Some((index, index.vector()?)));
    let over_it: Vec<_> =
        over_it.filter(|(index, _)| columns_of_index(index).contains(&embedding)).collect();
    match over_it.first() {
        Some((index, spec)) if over_it.iter().all(|(_, spec)| spec.metric != metric) => {
            let message = format!("index \"{}\" uses a different distance metric", index.name);
            Err(invalid(message)
                .with_detail(format!("Its operator class is {}.", class_of(spec)))
                .with_hint(
                    "Create an index with the new metric's operator class first, or drop this one.",
                ))
        }
        _ => Ok(()),
    }
}

/// The column, if the index is over one alone.
fn plain_column(vector: &ScalarExpr) -> Vec<IndexColumn> {
    match vector {
        ScalarExpr::Column { position, .. } => vec![ascending(*position)],
        _ => Vec::new(),
    }
}

fn metric(
    method: VectorMethod,
    class: Option<&str>,
    ty: SqlType,
) -> Result<VectorMetric, PlanError> {
    let name = method.name();
    let Some(class) = class.or_else(|| method.default_class(ty)) else {
        return Err(undefined(format!(
            "data type {} has no default operator class for access method \"{name}\"",
            ty.sql_name()
        ))
        .with_hint(
            "You must specify an operator class for the index or define a default operator class for the data type.",
        ));
    };
    let known = CLASSES.iter().find(|known| known.name == class && method.has(known));
    let Some(known) = known else {
        return Err(undefined(format!(
            "operator class \"{class}\" does not exist for access method \"{name}\""
        )));
    };
    if known.ty != ty {
        return Err(PlanError::new(
            PlanErrorKind::DatatypeMismatch,
            format!("operator class \"{class}\" does not accept data type {}", ty.sql_name()),
        ));
    }
    Ok(known.metric)
}

/// `VectorIndexSpec::dim`
fn dimensions(vector: &ScalarExpr, method: VectorMethod) -> Result<u16, PlanError> {
    let TypeMod { ty, typmod: n } = vector.ty();
    let most = match ty {
        SqlType::Sparsevec => SPARSE_DIMENSIONS_MAX as i32,
        SqlType::Bit => BITS_MAX,
        _ => DIMENSIONS_MAX as i32,
    };
    if n <= 0 {
        return Err(invalid("column does not have dimensions"));
    }
    if n > most {
        return Err(PlanError::new(
            PlanErrorKind::Value(ValueErrorKind::LimitExceeded),
            format!("column cannot have more than {most} dimensions for {} index", method.name()),
        ));
    }
    Ok(if ty == SqlType::Sparsevec { 0 } else { n as u16 })
}

/// Returns the notice that an ivfflat index on bit strings is built as a graph.
fn graph_for_lists(index: &str) -> DdlNotice {
    DdlNotice {
        code: "00000",
        message: format!("index \"{index}\" is a graph without lists, like those of hnsw"),
        detail: Some(
            "ivfflat.probes sets the search effort. If it equals lists, all rows are compared."
                .to_owned(),
        ),
        hint: Some("Specify USING hnsw to set m, ef_construction and hnsw.ef_search.".to_owned()),
    }
}

/// `WITH (...)`
#[derive(Clone, Copy)]
struct Options {
    m: u16,
    ef_construction: u16,
    /// `None` selects the quantization automatically.
    quantization: Option<Quantization>,
    engine: VectorEngine,
}

impl Options {
    fn of(spec: &VectorIndexSpec) -> Options {
        let VectorIndexSpec { m, ef_construction, quantization, engine, .. } = *spec;
        Options { m, ef_construction, quantization: Some(quantization), engine }
    }

    fn method(self) -> VectorMethod {
        VectorMethod::of_engine(self.engine)
    }

    /// Chooses the quantization. It applies only to metrics based on products and squares.
    fn quantization_for(
        self,
        ty: SqlType,
        metric: VectorMetric,
    ) -> Result<Quantization, PlanError> {
        let is_coded =
            matches!(ty, SqlType::Vector | SqlType::Halfvec) && metric != VectorMetric::L1;
        let unfit = |option: &str| {
            let message = format!("{option} is not supported with this operator class");
            PlanError::unsupported(message, "Use an l2, ip or cosine class of vector or halfvec.")
        };
        match self.quantization {
            _ if !is_coded && self.engine == VectorEngine::HnswRs => {
                Err(unfit("engine \"hnsw_rs\""))
            }
            Some(Quantization::Int8) if !is_coded => Err(unfit("quantization \"int8\"")),
            Some(Quantization::Int4) if !is_coded => Err(unfit("quantization \"int4\"")),
            Some(Quantization::Int4) if self.engine == VectorEngine::HnswRs => {
                Err(PlanError::unsupported(
                    "quantization \"int4\" is not supported with engine \"hnsw_rs\"",
                    "Leave out \"engine\", or use quantization \"int8\".",
                ))
            }
            Some(chosen) => Ok(chosen),
            None if is_coded => Ok(Quantization::Int8),
            None => Ok(Quantization::None),
        }
    }

    fn check_graph(&self) -> Result<(), PlanError> {
        match self.ef_construction < 2 * self.m {
            true => Err(invalid("ef_construction must be greater than or equal to 2 * m")),
            false => Ok(()),
        }
    }

    fn read(method: VectorMethod, given: &[(String, String)]) -> Result<Options, PlanError> {
        let mut options = Options {
            m: M,
            ef_construction: EF_CONSTRUCTION,
            quantization: None,
            engine: match method {
                VectorMethod::Hnsw => VectorEngine::Graph,
                VectorMethod::Ivfflat => VectorEngine::Ivfflat { lists: LISTS },
            },
        };
        for (position, (name, value)) in given.iter().enumerate() {
            if given[..position].iter().any(|(other, _)| other == name) {
                return Err(invalid(format!("parameter \"{name}\" specified more than once")));
            }
            match name.as_str() {
                "lists" if method == VectorMethod::Ivfflat => {
                    let lists = integer(name, value, LISTS_RANGE)?;
                    options.engine = VectorEngine::Ivfflat { lists };
                }
                _ if method == VectorMethod::Ivfflat => return Err(unknown_parameter(name).into()),
                "m" => options.m = integer(name, value, M_RANGE)?,
                "ef_construction" => {
                    options.ef_construction = integer(name, value, EF_CONSTRUCTION_RANGE)?;
                }
                "quantization" => {
                    let values = [
                        ("int4", Quantization::Int4),
                        ("int8", Quantization::Int8),
                        ("none", Quantization::None),
                    ];
                    options.quantization = Some(word(name, value, &values)?);
                }
                "engine" => {
                    let values =
                        [("graph", VectorEngine::Graph), ("hnsw_rs", VectorEngine::HnswRs)];
                    options.engine = word(name, value, &values)?;
                    if options.engine == VectorEngine::HnswRs && !cfg!(feature = "hnsw_rs") {
                        let message = "this server was built without the engine \"hnsw_rs\"";
                        let hint = "Leave out \"engine\", or build with the feature \"hnsw_rs\".";
                        return Err(PlanError::unsupported(message, hint));
                    }
                }
                _ => return Err(unknown_parameter(name).into()),
            }
        }
        Ok(options)
    }
}

fn integer(name: &str, value: &str, (min, max): (u16, u16)) -> Result<u16, PlanError> {
    let number: f64 = value
        .parse()
        .map_err(|_| invalid(format!("invalid value for integer option \"{name}\": {value}")))?;
    let number = number.round_ties_even();
    if !(f64::from(min)..=f64::from(max)).contains(&number) {
        let message = format!("value {value} out of bounds for option \"{name}\"");
        let detail = format!("Valid values are between \"{min}\" and \"{max}\".");
        return Err(invalid(message).with_detail(detail));
    }
    Ok(number as u16)
}

fn word<T: Copy>(name: &str, value: &str, values: &[(&str, T)]) -> Result<T, PlanError> {
    let found = values.iter().find(|(word, _)| word.eq_ignore_ascii_case(value));
    found.map(|(_, value)| *value).ok_or_else(|| {
        let mut words: Vec<String> = values.iter().map(|(word, _)| format!("\"{word}\"")).collect();
        let last = words.pop().unwrap_or_default();
        invalid(format!("invalid value for enum option \"{name}\": {value}"))
            .with_detail(format!("Valid values are {} and {last}.", words.join(", ")))
    })
}

fn invalid(message: impl Into<String>) -> PlanError {
    PlanError::new(PlanErrorKind::InvalidParameterValue, message)
}

fn undefined(message: String) -> PlanError {
    PlanError::new(PlanErrorKind::UndefinedObject, message)
}
