//! Prints expressions, constants and type names.

use sqlparser::{
    ast::{
        AccessExpr, ArrayElemTypeDef, BinaryOperator, CastKind, CeilFloorKind, DataType,
        DateTimeField, DollarQuotedString, Expr, Function, FunctionArg, FunctionArgExpr,
        FunctionArgumentClause, FunctionArguments, InTarget, Subscript, UnaryOperator, Value,
        WindowFrameBound, WindowSpec, WindowType,
    },
    dialect::Dialect,
};

use super::Printer;
use crate::{
    CortexDialect,
    database_names::leading_name,
    identifiers::fold_ident,
    marks::{self, Exclusion},
    stack::with_stack,
};

impl Printer {
    pub(super) fn expr(&mut self, expr: &Expr) -> &mut Self {
        with_stack(|| {
            self.operation(expr);
        });
        self
    }

    pub(super) fn exprs(&mut self, exprs: &[Expr]) -> &mut Self {
        self.list(exprs, Self::expr)
    }

    /// Appends the expressions that have an operator. The tree keeps parentheses as nodes.
    fn operation(&mut self, expr: &Expr) -> &mut Self {
        match expr {
            Expr::BinaryOp { left, op, right } => {
                self.expr(left).display(format_args!(" {op} ")).expr(right)
            }
            Expr::UnaryOp { op, expr } => self.unary(*op, expr),
            Expr::IsFalse(expr) => self.expr(expr).text(" IS FALSE"),
            Expr::IsNotFalse(expr) => self.expr(expr).text(" IS NOT FALSE"),
            Expr::IsTrue(expr) => self.expr(expr).text(" IS TRUE"),
            Expr::IsNotTrue(expr) => self.expr(expr).text(" IS NOT TRUE"),
            Expr::IsNull(expr) => self.expr(expr).text(" IS NULL"),
            Expr::IsNotNull(expr) => self.expr(expr).text(" IS NOT NULL"),
            Expr::IsUnknown(expr) => self.expr(expr).text(" IS UNKNOWN"),
            Expr::IsNotUnknown(expr) => self.expr(expr).text(" IS NOT UNKNOWN"),
            Expr::IsDistinctFrom(left, right) => {
                self.expr(left).text(" IS DISTINCT FROM ").expr(right)
            }
            Expr::IsNotDistinctFrom(left, right) => {
                self.expr(left).text(" IS NOT DISTINCT FROM ").expr(right)
            }
            Expr::IsNormalized { expr, form, negated } => {
                let form = form.as_ref().map(|form| format!(" {form}")).unwrap_or_default();
                self.expr(expr).text(" IS").not(*negated).text(&form).text(" NORMALIZED")
            }
            Expr::In { expr, target: InTarget::List(list), negated, global: false } => {
                self.expr(expr).not(*negated).text(" IN (").exprs(list).text(")")
            }
            Expr::In { expr, target: InTarget::Subquery(subquery), negated, global: false } => {
                self.expr(expr).not(*negated).text(" IN (").query(subquery).text(")")
            }
            Expr::Between { expr, negated, low, high } => {
                self.expr(expr).not(*negated).text(" BETWEEN ").expr(low).text(" AND ").expr(high)
            }
            Expr::Like { negated, any: false, expr, pattern, escape_char } => self
                .expr(expr)
                .not(*negated)
                .text(" LIKE ")
                .pattern(pattern, escape_char.as_deref()),
            Expr::ILike { negated, any: false, expr, pattern, escape_char } => self
                .expr(expr)
                .not(*negated)
                .text(" ILIKE ")
                .pattern(pattern, escape_char.as_deref()),
            Expr::SimilarTo { negated, expr, pattern, escape_char } => {
                self.expr(expr).not(*negated).text(" SIMILAR TO ");
                self.pattern(pattern, escape_char.as_deref())
            }
            Expr::AnyOp { left, compare_op, right, is_some } => {
                self.quantified(left, compare_op, if *is_some { "SOME" } else { "ANY" }, right)
            }
            Expr::AllOp { left, compare_op, right } => {
                self.quantified(left, compare_op, "ALL", right)
            }
            Expr::AtTimeZone { timestamp, time_zone } => {
                self.expr(timestamp).text(" AT TIME ZONE ").expr(time_zone)
            }
            Expr::Collate { expr, collation } => self.expr(expr).text(" COLLATE ").name(collation),
            Expr::Cast { kind, expr, data_type, format: None } => match kind {
                CastKind::DoubleColon => self.expr(expr).text("::").data_type(data_type),
                _ => self.text("CAST(").expr(expr).text(" AS ").data_type(data_type).text(")"),
            },
            _ => self.operand(expr),
        }
    }

    fn operand(&mut self, expr: &Expr) -> &mut Self {
        match expr {
            Expr::Identifier(ident) => self.ident(ident),
            Expr::CompoundIdentifier(parts) => {
                self.database_of(|| parts.iter().map(fold_ident).collect());
                self.separated(parts, ".", Self::ident)
            }
            Expr::CompoundFieldAccess { root, access_chain } => {
                self.database_of(|| leading_name(root, access_chain).map(fold_ident).collect());
                self.expr(root).separated(access_chain, "", Self::access)
            }
            Expr::Wildcard(_) => self.text("*"),
            Expr::QualifiedWildcard(name, _) => self.name(name).text(".*"),
            Expr::Value(value) => self.value(&value.value),
            Expr::TypedString(literal) => {
                self.data_type(&literal.data_type).text(" ").value(&literal.value.value)
            }
            Expr::Interval(interval) if interval.last_field.is_none() => {
                self.text("INTERVAL ").expr(&interval.value);
                self.separated(interval.leading_field.as_slice(), "", |it, field| {
                    it.text(" ").date_field(field)
                })
            }
            Expr::Nested(expr) => self.text("(").expr(expr).text(")"),
            Expr::Tuple(exprs) => self.text("(").exprs(exprs).text(")"),
            Expr::Array(array) => {
                self.text_if(array.named, "ARRAY").text("[").exprs(&array.elem).text("]")
            }
            Expr::Subquery(query) => self.text("(").query(query).text(")"),
            Expr::Exists { subquery, negated } => {
                self.text_if(*negated, "NOT ").text("EXISTS (").query(subquery).text(")")
            }
            Expr::Case { operand, conditions, else_result, .. } => {
                self.text("CASE").clause(" ", operand.as_deref());
                for when in conditions {
                    self.text(" WHEN ").expr(&when.condition).text(" THEN ").expr(&when.result);
                }
                self.clause(" ELSE ", else_result.as_deref()).text(" END")
            }
            Expr::GroupingSets(sets) => self.grouping("GROUPING SETS (", sets),
            Expr::Cube(sets) => self.grouping("CUBE (", sets),
            Expr::Rollup(sets) => self.grouping("ROLLUP (", sets),
            Expr::Function(function) => self.function(function),
            _ => self.special_call(expr),
        }
    }

    /// Appends the calls that have a syntax of their own.
    fn special_call(&mut self, expr: &Expr) -> &mut Self {
        const PLAIN: CeilFloorKind = CeilFloorKind::DateTimeField(DateTimeField::NoDateTime);
        match expr {
            Expr::Extract { field, expr, .. } => {
                self.text("EXTRACT(").date_field(field).text(" FROM ").expr(expr)
            }
            Expr::Ceil { expr: arg, field } | Expr::Floor { expr: arg, field } => {
                let is_ceil = matches!(expr, Expr::Ceil { .. });
                self.text(if is_ceil { "CEIL(" } else { "FLOOR(" }).expr(arg);
                match field {
                    _ if *field == PLAIN => self,
                    CeilFloorKind::DateTimeField(field) => self.text(" TO ").date_field(field),
                    CeilFloorKind::Scale(scale) => self.text(", ").value(&scale.value),
                }
            }
            Expr::Position { expr, r#in } => {
                self.text("POSITION(").expr(expr).text(" IN ").expr(r#in)
            }
            Expr::Substring { expr, substring_from, substring_for, special, shorthand } => {
                let (from, length) = if *special { (", ", ", ") } else { (" FROM ", " FOR ") };
                self.text(if *shorthand { "SUBSTR(" } else { "SUBSTRING(" }).expr(expr);
                self.clause(from, substring_from.as_deref());
                self.clause(length, substring_for.as_deref())
            }
            Expr::Trim { trim_where, trim_what, expr, trim_characters } => {
                self.text("TRIM(");
                if let Some(side) = trim_where {
                    self.display(side).text(" ");
                }
                self.clause("", trim_what.as_deref()).text_if(trim_what.is_some(), " FROM ");
                let characters = trim_characters.as_deref().unwrap_or_default();
                self.expr(expr).list_clause(", ", characters, Self::expr)
            }
            Expr::Overlay { expr, overlay_what, overlay_from, overlay_for } => {
                self.text("OVERLAY(").expr(expr).text(" PLACING ").expr(overlay_what);
                self.text(" FROM ").expr(overlay_from).clause(" FOR ", overlay_for.as_deref())
            }
            _ => return self.display(expr),
        }
        .text(")")
    }

    fn not(&mut self, negated: bool) -> &mut Self {
        self.text_if(negated, " NOT")
    }

    fn unary(&mut self, op: UnaryOperator, operand: &Expr) -> &mut Self {
        let start = self.display(op).text_if(op == UnaryOperator::Not, " ").sql.len();
        self.expr(operand);
        // Without whitespace, two signs would be one operator or the start of a comment.
        let is_operator = |c| CortexDialect.is_custom_operator_part(c);
        if op != UnaryOperator::Not && self.sql[start..].starts_with(is_operator) {
            self.sql.insert(start, ' ');
        }
        self
    }

    fn pattern(&mut self, pattern: &Expr, escape: Option<&Expr>) -> &mut Self {
        self.expr(pattern).clause(" ESCAPE ", escape)
    }

    fn quantified(
        &mut self,
        left: &Expr,
        op: &BinaryOperator,
        quantifier: &str,
        right: &Expr,
    ) -> &mut Self {
        self.expr(left).display(format_args!(" {op} {quantifier}"));
        match right {
            Expr::Subquery(_) => self.expr(right),
            _ => self.text("(").expr(right).text(")"),
        }
    }

    pub(super) fn access(&mut self, access: &AccessExpr) -> &mut Self {
        match access {
            AccessExpr::Dot(field) => self.text(".").expr(field),
            AccessExpr::Subscript(Subscript::Index { index }) => {
                self.text("[").expr(index).text("]")
            }
            AccessExpr::Subscript(Subscript::Slice { lower_bound, upper_bound, stride }) => {
                self.text("[").clause("", lower_bound.as_ref()).text(":");
                self.clause("", upper_bound.as_ref()).clause(":", stride.as_ref()).text("]")
            }
        }
    }

    fn grouping(&mut self, keywords: &str, sets: &[Vec<Expr>]) -> &mut Self {
        self.text(keywords).list(sets, |printer, set| match &set[..] {
            [nested @ (Expr::GroupingSets(_) | Expr::Cube(_) | Expr::Rollup(_))] => {
                printer.expr(nested)
            }
            [only @ (Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Subquery(_))] => {
                printer.expr(only)
            }
            _ => printer.text("(").exprs(set).text(")"),
        });
        self.text(")")
    }

    fn date_field(&mut self, field: &DateTimeField) -> &mut Self {
        match field {
            DateTimeField::Custom(ident) => self.ident(ident),
            _ => self.display(field),
        }
    }

    fn function(&mut self, function: &Function) -> &mut Self {
        self.name(&function.name);
        match &function.args {
            FunctionArguments::None => {}
            FunctionArguments::Subquery(query) => {
                self.text("(").query(query).text(")");
            }
            FunctionArguments::List(list) => {
                self.text("(");
                if let Some(duplicates) = &list.duplicate_treatment {
                    self.display(duplicates).text(" ");
                }
                self.list(&list.args, Self::argument);
                for clause in &list.clauses {
                    match clause {
                        FunctionArgumentClause::OrderBy(keys) => self.order_by(" ", keys),
                        _ => self.text(" ").display(clause),
                    };
                }
                self.text(")");
            }
        }
        if !function.within_group.is_empty() {
            self.text(" WITHIN GROUP (").order_by("", &function.within_group).text(")");
        }
        if let Some(filter) = &function.filter {
            self.text(" FILTER (WHERE ").expr(filter).text(")");
        }
        match &function.over {
            None => self,
            Some(WindowType::NamedWindow(name)) => self.text(" OVER ").ident(name),
            Some(WindowType::WindowSpec(spec)) => self.text(" OVER ").window(spec),
        }
    }

    pub(super) fn argument(&mut self, argument: &FunctionArg) -> &mut Self {
        let (FunctionArg::Named { arg, .. }
        | FunctionArg::ExprNamed { arg, .. }
        | FunctionArg::Unnamed(arg)) = argument;
        let variadic = match arg {
            FunctionArgExpr::Expr(expr) => marks::variadic_array(expr),
            _ => None,
        };
        self.text_if(variadic.is_some(), "VARIADIC ");
        match argument {
            FunctionArg::Named { name, operator, .. } => {
                self.ident(name).display(format_args!(" {operator} "))
            }
            FunctionArg::ExprNamed { name, operator, .. } => {
                self.expr(name).display(format_args!(" {operator} "))
            }
            FunctionArg::Unnamed(_) => self,
        };
        match arg {
            FunctionArgExpr::Expr(expr) => self.expr(variadic.unwrap_or(expr)),
            FunctionArgExpr::QualifiedWildcard(name) => self.name(name).text(".*"),
            _ => self.display(arg),
        }
    }

    /// Appends the definition of a window, with its parentheses.
    pub(super) fn window(&mut self, spec: &WindowSpec) -> &mut Self {
        let start = self.text("(").sql.len();
        let space = |printer: &Printer| if printer.sql.len() > start { " " } else { "" };
        let exclusion = marks::exclusion_of(spec);
        let partition = &spec.partition_by[usize::from(exclusion.is_some())..];
        self.separated(spec.window_name.as_slice(), "", Self::ident);
        if !partition.is_empty() {
            self.text(space(self)).text("PARTITION BY ").exprs(partition);
        }
        self.order_by(space(self), &spec.order_by);
        if let Some(frame) = &spec.window_frame {
            self.text(space(self)).display(frame.units).text(" ");
            self.text_if(frame.end_bound.is_some(), "BETWEEN ").frame_bound(&frame.start_bound);
            if let Some(end) = &frame.end_bound {
                self.text(" AND ").frame_bound(end);
            }
        }
        self.text(match exclusion {
            None => ")",
            Some(Exclusion::CurrentRow) => " EXCLUDE CURRENT ROW)",
            Some(Exclusion::Group) => " EXCLUDE GROUP)",
            Some(Exclusion::Ties) => " EXCLUDE TIES)",
        })
    }

    fn frame_bound(&mut self, bound: &WindowFrameBound) -> &mut Self {
        let (offset, direction) = match bound {
            WindowFrameBound::CurrentRow => return self.text("CURRENT ROW"),
            WindowFrameBound::Preceding(offset) => (offset, " PRECEDING"),
            WindowFrameBound::Following(offset) => (offset, " FOLLOWING"),
        };
        match offset.as_deref() {
            None => self.text("UNBOUNDED"),
            Some(offset) => self.expr(offset),
        }
        .text(direction)
    }

    pub(super) fn value(&mut self, value: &Value) -> &mut Self {
        let escaped = |text: &str| text.replace('\\', "\\\\");
        match value {
            Value::SingleQuotedString(text) => self.quoted(text, '\''),
            Value::NationalStringLiteral(text) => self.text("N").quoted(text, '\''),
            Value::EscapedStringLiteral(text) => {
                let text = escaped(text).replace('\n', "\\n").replace('\r', "\\r");
                self.text("E").quoted(&text.replace('\t', "\\t"), '\'')
            }
            Value::UnicodeStringLiteral(text) => self.text("U&").quoted(&escaped(text), '\''),
            Value::SingleQuotedByteStringLiteral(bits) => self.text("B").quoted(bits, '\''),
            Value::HexStringLiteral(digits) => self.text("X").quoted(&escaped(digits), '\''),
            Value::DollarQuotedString(DollarQuotedString { value, tag }) => {
                let quote = format!("${}$", tag.as_deref().unwrap_or_default());
                let rest = format!("{value}{quote}");
                match rest.find(&quote) == Some(value.len()) {
                    true => self.text(&quote).text(&rest),
                    false => self.quoted(value, '\''),
                }
            }
            Value::DoubleQuotedString(text) => self.quoted(text, '"'),
            _ => self.display(value),
        }
    }

    pub(super) fn data_type(&mut self, ty: &DataType) -> &mut Self {
        match ty {
            DataType::Custom(name, modifiers) if modifiers.is_empty() => self.name(name),
            DataType::Custom(name, modifiers) => {
                self.name(name).text("(").list(modifiers, |printer, modifier| {
                    let modifier = crate::dialect::modifier_text(modifier);
                    let is_number = modifier.parse::<u64>().is_ok() && !modifier.starts_with('+');
                    if is_number {
                        printer.text(&modifier)
                    } else {
                        printer.quoted(&modifier, '\'')
                    }
                });
                self.text(")")
            }
            DataType::Array(ArrayElemTypeDef::SquareBracket(element, size)) => {
                let size = size.map(|size| size.to_string()).unwrap_or_default();
                with_stack(|| {
                    self.data_type(element);
                });
                self.text("[").text(&size).text("]")
            }
            DataType::Array(ArrayElemTypeDef::Qualified(element, size)) => {
                let size = size.map(|size| format!("[{size}]")).unwrap_or_default();
                self.data_type(element).text(" ARRAY").text(&size)
            }
            _ => self.display(ty),
        }
    }
}
