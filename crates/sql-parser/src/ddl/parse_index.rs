//! Parses CREATE INDEX for each access method, and rejects unsupported clauses by name.

use cortex_shard_api::{SqlType, vector_classes::VectorMethod};
use sqlparser::{
    ast::{Expr, Ident},
    tokenizer::Token,
};

use super::{
    ConstraintKind, CreateIndex, DdlCommand, IndexColumnDefinition, IndexDefinition,
    OrderedIndexDefinition, QualifiedName, SourceExpr, VectorIndexDefinition,
    cursor::{Cursor, Parsed},
    parse::unknown_parameter,
};
use crate::{ParseError, ParseErrorKind, collation, print_expr, quote_identifier as quote};

/// The storage parameters of PostgreSQL's indexes. They tune pages, which CortexDB does not have.
pub const STORAGE_PARAMETERS: [&str; 7] = [
    "fillfactor",
    "deduplicate_items",
    "pages_per_range",
    "autosummarize",
    "fastupdate",
    "gin_pending_list_limit",
    "buffering",
];

/// The parameters of operator classes, which size GiST's signatures and BRIN's summaries.
const CLASS_PARAMETERS: [&str; 4] =
    ["siglen", "values_per_range", "n_distinct_per_range", "false_positive_rate"];

/// The endings of the names of BRIN's operator classes.
const BRIN_CLASSES: [&str; 4] =
    ["_minmax_ops", "_minmax_multi_ops", "_bloom_ops", "_inclusion_ops"];

impl Cursor<'_, '_> {
    pub fn create_index(&mut self) -> Parsed<DdlCommand> {
        let unique = self.eat("unique");
        self.expect("index")?;
        let concurrently = self.eat("concurrently");
        let if_not_exists = self.if_not_exists();
        let name =
            if self.at("on") && !if_not_exists { None } else { Some(self.qualified_name()?) };
        self.expect("on")?;
        let (table, is_only) = self.relation_or_only()?;
        let position = self.position();
        let method = if self.eat("using") { self.name()? } else { "btree".to_owned() };
        let vector_method = match method.as_str() {
            "btree" => None,
            "hash" | "brin" | "gin" | "gist" | "spgist" | "bloom" | "bm25" if !unique => None,
            "hnsw" => Some(VectorMethod::Hnsw),
            "ivfflat" => Some(VectorMethod::Ivfflat),
            _ => return Err(index_method(&method).at(position)),
        };
        let definition = match vector_method {
            None => IndexDefinition::Ordered(Box::new(self.ordered_index(method)?)),
            Some(method) if unique => return Err(lacks(method, "unique indexes").at(position)),
            Some(method) => IndexDefinition::Vector(Box::new(self.vector_index(method)?)),
        };
        Ok(DdlCommand::CreateIndex(CreateIndex {
            name,
            if_not_exists,
            unique,
            concurrently,
            table,
            is_only,
            definition,
        }))
    }

    fn ordered_index(&mut self, method: String) -> Parsed<OrderedIndexDefinition> {
        self.expect_token(&Token::LParen)?;
        let columns = self.list(|it| it.index_column(&method))?;
        self.expect_token(&Token::RParen)?;
        let mut included = Vec::new();
        if self.eat("include") {
            self.expect_token(&Token::LParen)?;
            included = self.list(Self::included_column)?;
            self.expect_token(&Token::RParen)?;
        }
        let nulls_not_distinct = self.nulls_not_distinct();
        let mut options =
            if method == "bm25" && self.eat("with") { self.options()? } else { Vec::new() };
        options.extend(self.storage_parameters(&method)?);
        let tablespace = self.tablespace_clause("tablespace")?;
        let predicate = if self.eat("where") { Some(self.expr()?) } else { None };
        let instead_of = Some(method).filter(|method| method != "btree");
        Ok(OrderedIndexDefinition {
            instead_of,
            columns,
            included,
            nulls_not_distinct,
            options,
            predicate,
            tablespace,
        })
    }

    /// Parses a constraint after EXCLUDE.
    pub(super) fn exclusion(&mut self) -> Parsed<ConstraintKind> {
        let position = self.position();
        let method = if self.eat("using") { self.name()? } else { "btree".to_owned() };
        match method.as_str() {
            "btree" | "hash" | "gist" | "spgist" => {}
            "gin" | "brin" | "bloom" | "bm25" | "hnsw" | "ivfflat" => {
                let message =
                    format!("access method \"{method}\" does not support exclusion constraints");
                return Err(ParseError::unsupported(message, "Use gist.").at(position));
            }
            _ => return Err(index_method(&method).at(position)),
        }
        let key = |it: &mut Self| {
            let column = it.index_column(&method)?;
            it.expect("with")?;
            Ok((column, it.operator_name()?.name))
        };
        let (columns, operators) = self.enclosed(|it| it.list(key))?.into_iter().unzip();
        let included = match self.eat("include") {
            true => self.enclosed(|it| it.list(Self::included_column))?,
            false => Vec::new(),
        };
        let options = self.storage_parameters(&method)?;
        let tablespace = self.tablespace_clause("using index tablespace")?;
        let predicate = if self.eat("where") { Some(self.enclosed(Self::expr)?) } else { None };
        let instead_of = Some(method).filter(|method| method != "btree");
        let index = OrderedIndexDefinition {
            instead_of,
            columns,
            included,
            nulls_not_distinct: false,
            options,
            predicate,
            tablespace,
        };
        Ok(ConstraintKind::Exclude { index, operators, deferral: self.constraint_tail()? })
    }

    /// Reads `&&`, `public.&&` or `OPERATOR(public.&&)`.
    pub(super) fn operator_name(&mut self) -> Parsed<QualifiedName> {
        if self.peek_nth(1) == &Token::LParen && self.eat("operator") {
            return self.enclosed(Self::operator_name);
        }
        let position = self.position();
        let schema = if self.peek_nth(1) == &Token::Period { Some(self.name()?) } else { None };
        self.eat_token(&Token::Period);
        let mut name = String::new();
        // sqlparser splits some operators that it does not know.
        while let part = self.peek_nth(0).to_string()
            && !part.is_empty()
            && part.chars().all(crate::lexing::is_of_operator)
        {
            name.push_str(&part);
            self.skip();
        }
        match name.as_str() {
            _ if !(1..=63).contains(&name.len()) => Err(self.unexpected()),
            _ => Ok(QualifiedName { schema, name, position }),
        }
    }

    /// Reads the name of an INCLUDE column, which takes no ordering options.
    fn included_column(&mut self) -> Parsed<String> {
        let position = self.position();
        if self.at_token(&Token::LParen)
            || matches!(self.peek_nth(1), Token::LParen | Token::Period)
        {
            let message = "expressions are not supported in included columns";
            return Err(ParseError::new(ParseErrorKind::Unsupported, message).at(position));
        }
        let name = self.name()?;
        let position = self.position();
        let what = match self.peek_word().as_deref() {
            None => return Ok(name),
            Some("collate") => "a collation",
            Some("asc" | "desc") => "ASC/DESC options",
            Some("nulls") => "NULLS FIRST/LAST options",
            Some(_) => "an operator class",
        };
        let message = format!("including column does not support {what}");
        Err(ParseError::new(ParseErrorKind::InvalidObjectDefinition, message).at(position))
    }

    pub(super) fn index_column(&mut self, method: &str) -> Parsed<IndexColumnDefinition> {
        let (key, inner) = without_collation(self.index_expression()?);
        let (collation, named_collation) =
            if self.at("collate") { self.collation_clause()? } else { inner };
        let mut pattern_class = None;
        if self.at_operator_class() {
            let class = self.qualified_name()?;
            let is_of_method = matches!(method, "gin" | "gist" | "spgist")
                || method == "brin" && BRIN_CLASSES.iter().any(|it| class.name.ends_with(it));
            if is_of_method || pattern_types(&class.name).is_some() {
                if is_of_method
                    && self.at_token(&Token::LParen)
                    && let Some((name, _)) =
                        self.options()?.iter().find(|it| !CLASS_PARAMETERS.contains(&&*it.0))
                {
                    return Err(unknown_parameter(name));
                }
                pattern_class = Some(class.name);
            } else if is_vector_class(&class.name) {
                let message = format!(
                    "operator class \"{}\" does not exist for access method \"{method}\"",
                    class.name
                );
                return Err(ParseError::new(ParseErrorKind::UndefinedObject, message)
                    .with_hint("Add USING hnsw or USING ivfflat.")
                    .at(class.position));
            } else if !is_default_operator_class(&class.name) {
                return Err(ParseError::unsupported(
                    format!("operator class \"{}\" is not supported", class.name),
                    "Strings are always compared in C order, so text_pattern_ops is not needed.",
                )
                .at(class.position));
            }
        }
        let descending = self.eat("desc") || {
            self.eat("asc");
            false
        };
        let nulls_first =
            if self.eat("nulls first") { true } else { !self.eat("nulls last") && descending };
        Ok(IndexColumnDefinition {
            key,
            collation,
            named_collation,
            class: pattern_class,
            descending,
            nulls_first,
        })
    }

    fn at_operator_class(&self) -> bool {
        matches!(self.peek_nth(0), Token::Word(_))
            && !self.peek_word().is_some_and(|it| is_order(&it))
    }

    /// Reads `[WITH (...)]`.
    fn storage_parameters(&mut self, method: &str) -> Parsed<Vec<(String, String)>> {
        let mut options = Vec::new();
        if self.eat("with") {
            options = self.options()?;
            let is_known = |name: &str| match method {
                "bloom" => name == "length" || (1..=32).any(|n| name == format!("col{n}")),
                _ => STORAGE_PARAMETERS.contains(&name),
            };
            if let Some((name, _)) = options.iter().find(|it| !is_known(&it.0)) {
                return Err(unknown_parameter(name));
            }
        }
        Ok(options)
    }

    /// `(e vector_l2_ops) WITH (...) WHERE ...`
    fn vector_index(&mut self, method: VectorMethod) -> Parsed<VectorIndexDefinition> {
        self.expect_token(&Token::LParen)?;
        let vector = self.index_expression()?;
        let class = if self.at_operator_class() { Some(self.qualified_name()?) } else { None };
        let position = self.position();
        if self.at("asc") || self.at("desc") {
            return Err(lacks(method, "ASC/DESC options").at(position));
        }
        if self.at("nulls") {
            return Err(lacks(method, "NULLS FIRST/LAST options").at(position));
        }
        if self.at_token(&Token::Comma) {
            return Err(lacks(method, "multicolumn indexes")
                .with_hint("Filters need no column in the index: WHERE finds every matching row.")
                .at(position));
        }
        self.expect_token(&Token::RParen)?;
        if self.at("include") {
            return Err(lacks(method, "included columns").at(self.position()));
        }
        let options = if self.eat("with") { self.options()? } else { Vec::new() };
        let tablespace = self.tablespace_clause("tablespace")?;
        let predicate = if self.eat("where") { Some(self.expr()?) } else { None };
        Ok(VectorIndexDefinition { method, vector, class, options, predicate, tablespace })
    }

    /// A column, a call, or anything in parentheses.
    pub(super) fn index_expression(&mut self) -> Parsed<SourceExpr> {
        if self.eat_token(&Token::LParen) {
            let expr = self.expr()?;
            self.expect_token(&Token::RParen)?;
            return Ok(expr);
        }
        if matches!(self.peek_nth(1), Token::LParen | Token::Period) {
            return self.expr();
        }
        let name = self.name()?;
        let sql = quote(&name);
        Ok(SourceExpr { expr: Expr::Identifier(Ident::with_quote('"', name)), sql })
    }
}

/// An indexed expression apart from the COLLATE around it, which the parser takes for a part of it.
fn without_collation(key: SourceExpr) -> (SourceExpr, collation::Clause) {
    match key.expr {
        Expr::Collate { expr, collation } => {
            let clause = collation::clause(collation::qualified(&collation));
            (SourceExpr { sql: print_expr(&expr), expr: *expr }, clause)
        }
        expr => (SourceExpr { expr, ..key }, (None, None)),
    }
}

fn is_order(word: &str) -> bool {
    matches!(word, "asc" | "desc" | "nulls" | "with")
}

/// Returns the error for a feature that pgvector's access methods lack too.
fn lacks(method: VectorMethod, what: &str) -> ParseError {
    ParseError::new(
        ParseErrorKind::Unsupported,
        format!("access method \"{}\" does not support {what}", method.name()),
    )
}

/// Returns the types that a pattern operator class accepts. Strings compare bytewise in every
/// class.
pub fn pattern_types(class: &str) -> Option<&'static [SqlType]> {
    match class {
        "text_pattern_ops" | "varchar_pattern_ops" => Some(&[SqlType::Text, SqlType::Varchar]),
        "bpchar_pattern_ops" => Some(&[SqlType::Bpchar]),
        _ => None,
    }
}

fn is_default_operator_class(name: &str) -> bool {
    const CLASSES: &[&str] = &[
        "bit_ops",
        "bool_ops",
        "bpchar_ops",
        "btree_hstore_ops",
        "bytea_ops",
        "char_ops",
        "cidr_ops",
        "citext_ops",
        "date_ops",
        "float4_ops",
        "float8_ops",
        "halfvec_ops",
        "inet_ops",
        "int2_ops",
        "int4_ops",
        "int8_ops",
        "interval_ops",
        "jsonb_ops",
        "ltree_ops",
        "macaddr8_ops",
        "macaddr_ops",
        "multirange_ops",
        "name_ops",
        "numeric_ops",
        "oid_ops",
        "pg_lsn_ops",
        "range_ops",
        "sparsevec_ops",
        "text_ops",
        "tid_ops",
        "time_ops",
        "timestamp_ops",
        "timestamptz_ops",
        "tsquery_ops",
        "tsvector_ops",
        "uuid_ops",
        "varbit_ops",
        "varchar_ops",
        "vector_ops",
        "xid8_ops",
    ];
    CLASSES.contains(&name)
}

/// True for a class of pgvector that orders by a distance.
fn is_vector_class(name: &str) -> bool {
    let metric = name.strip_suffix("_ops").and_then(|it| it.rsplit_once('_')).map(|it| it.1);
    matches!(metric, Some("l1" | "l2" | "ip" | "cosine" | "hamming" | "jaccard"))
}

fn index_method(method: &str) -> ParseError {
    const METHODS: &[&str] = &["hash", "gin", "gist", "spgist", "brin", "bloom"];
    if !METHODS.contains(&method) {
        return ParseError::new(
            ParseErrorKind::UndefinedObject,
            format!("access method \"{method}\" does not exist"),
        );
    }
    let message = format!("access method \"{method}\" does not support unique indexes");
    ParseError::unsupported(message, "Use btree, the default, or leave out UNIQUE.")
}
