//! The definition of a user's operator.

use cortex_functions::registry;
use cortex_query_planner::{
    PlanError,
    catalog::{
        routines::DeclaredType,
        schema_objects::{ObjectDefinition, Operator},
    },
};
use cortex_shard_api::SqlType;
use cortex_sql_parser::{ddl::schema_object::OptionValue, parse_fragment};

use super::options::Options;
use crate::{Ddl, routine::invalid};

/// The options that only help PostgreSQL's planner.
const HINTS: [&str; 6] = ["commutator", "negator", "restrict", "join", "hashes", "merges"];

/// Fails with 0A000 for an operator that replaces a built-in one for a domain or an enum type. IN,
/// CASE, joins and constraints would go on using the built-in operator.
fn refuse_replacement(symbol: &str, operands: [DeclaredType; 2]) -> Result<(), PlanError> {
    let [DeclaredType::Value(left, _), DeclaredType::Value(right, _)] = operands else {
        return Ok(());
    };
    let is_own = operands.iter().any(|it| it.domain().is_some())
        || [left, right].iter().any(|it| matches!(it.ty, SqlType::Enum(_)));
    if is_own && registry::resolve_operator(symbol, Some(left.ty), right.ty).is_ok() {
        return Err(PlanError::unsupported(
            format!(
                "the built-in operator {symbol} cannot be replaced for a domain or an enum type"
            ),
            "Give the operator another name. To ignore letter case, use citext.",
        ));
    }
    Ok(())
}

impl Ddl<'_> {
    pub(super) fn define_operator(
        &mut self,
        symbol: &str,
        mut options: Options<'_>,
    ) -> Result<ObjectDefinition, PlanError> {
        let function = options.name("function")?.or(options.name("procedure")?);
        let function = function.ok_or_else(|| invalid("operator function must be specified"))?;
        let mut operand = |name| -> Result<Option<DeclaredType>, PlanError> {
            match options.take(name).and_then(|it| it.value.as_ref()) {
                Some(OptionValue::Type(ty)) => self.declared_type(ty).map(Some),
                _ => Ok(None),
            }
        };
        let operands = match [operand("leftarg")?, operand("rightarg")?] {
            [Some(left), Some(right)] => [left, right],
            [None, Some(_)] => {
                return Err(PlanError::unsupported(
                    "prefix operators cannot be created",
                    "Call the function by its name.",
                ));
            }
            [_, None] => return Err(invalid("operator right argument type must be specified")),
        };
        let found = self.support(&function, &operands)?;
        refuse_replacement(symbol, operands)?;
        operands.iter().chain([&found.returns]).try_for_each(|it| self.authorize_type(it))?;
        self.skip_operator_hints(options)?;
        let symbol = symbol.to_owned();
        Ok(ObjectDefinition::Operator(Operator {
            symbol,
            operands,
            returns: found.returns,
            function: found.function,
        }))
    }

    pub(super) fn skip_operator_hints(
        &mut self,
        mut options: Options<'_>,
    ) -> Result<(), PlanError> {
        let given = Vec::from_iter(HINTS.into_iter().filter(|it| options.take(it).is_some()));
        if !given.is_empty() {
            self.notice(
                "00000",
                format!("these options of an operator have no effect: {}", given.join(", ")),
            );
        }
        options.end()
    }

    /// Returns the name in the catalog for a signature as the parser has it.
    pub(super) fn operator_key(&self, signature: &str) -> Result<String, PlanError> {
        let (name, [left, right]) = parse_fragment(signature, |it| it.operator_signature())?;
        Ok(Operator::name(&name.name, [self.declared_type(&left)?, self.declared_type(&right)?]))
    }
}
