//! Evaluates the expressions, accessors and predicates of a `jsonpath`.

use std::{cell::RefCell, cmp::Ordering, collections::HashMap};

use cortex_shard_api::{
    ValueError, ValueErrorKind as Kind,
    value::{
        Numeric,
        json::Json,
        jsonpath::{Accessor, Expr, LAST_LEVEL},
    },
};

use super::datetime::Moment;
use crate::{kernels::regex, session::EvalContext};

/// A value that a path gives.
#[derive(Clone)]
pub(super) enum Item {
    Json(Json),
    Time(Moment),
}

/// A borrowed `Item`.
#[derive(Clone, Copy)]
pub(super) enum Value<'a> {
    Json(&'a Json),
    Time(&'a Moment),
}

impl Item {
    fn as_value(&self) -> Value<'_> {
        match self {
            Item::Json(json) => Value::Json(json),
            Item::Time(moment) => Value::Time(moment),
        }
    }

    pub fn into_json(self) -> Json {
        match self {
            Item::Json(json) => json,
            Item::Time(moment) => Json::String(moment.text.into()),
        }
    }
}

pub(super) enum Failure {
    /// An error in the data. A predicate turns it into unknown, and `silent` suppresses it.
    Item(ValueError),
    Fatal(ValueError),
}

pub(super) type Outcome<T = ()> = Result<T, Failure>;

pub(super) fn fail<T>(kind: Kind, message: impl Into<String>) -> Outcome<T> {
    Err(Failure::Item(ValueError::new(kind, message)))
}

/// What `@` and `last` mean at a place in the path.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    current: Value<'a>,
    last: i64,
    /// True if an accessor that does not apply to a value gives nothing, instead of an error.
    pub is_lenient: bool,
}

pub(super) struct Evaluator<'a> {
    pub context: &'a EvalContext,
    pub root: &'a Json,
    pub variables: &'a [(Box<str>, Json)],
    pub is_lax: bool,
    pub uses_zone: bool,
    /// The IDs that `keyvalue()` has given to objects, by their addresses.
    pub object_ids: RefCell<HashMap<usize, usize>>,
}

impl Evaluator<'_> {
    pub fn run(&self, expr: &Expr, checks_existence: bool, out: &mut Vec<Item>) -> Outcome {
        let scope = Scope { current: Value::Json(self.root), last: 0, is_lenient: self.is_lax };
        if checks_existence {
            self.find_one(expr, scope, out)
        } else {
            self.items(expr, &[], scope, out)
        }
    }

    /// In lax mode, the first item decides whether there is one, whatever fails after it.
    fn find_one(&self, expr: &Expr, scope: Scope<'_>, out: &mut Vec<Item>) -> Outcome {
        if let (Expr::Sign(_, operand), true) = (expr, self.is_lax) {
            out.extend(
                self.operand(operand, scope)?
                    .into_iter()
                    .filter(|it| matches!(it, Item::Json(Json::Number(_)))),
            );
            return Ok(());
        }
        self.items(expr, &[], scope, out)
            .or_else(|failure| if self.is_lax && !out.is_empty() { Ok(()) } else { Err(failure) })
    }

    /// Applies accessors to each item of an expression.
    fn items(
        &self,
        expr: &Expr,
        rest: &[Accessor],
        scope: Scope<'_>,
        out: &mut Vec<Item>,
    ) -> Outcome {
        let mut give = |value: &Json| self.follow(Value::Json(value), rest, scope, out);
        match expr {
            Expr::Root => give(self.root),
            Expr::Literal(value) => give(value),
            Expr::Last => give(&Json::Number(Numeric::from_i64(scope.last))),
            Expr::Variable(name) => match self.variables.iter().find(|it| *it.0 == **name) {
                Some((_, value)) => give(value),
                None => Err(Failure::Fatal(ValueError::new(
                    Kind::UndefinedObject,
                    format!("could not find jsonpath variable \"{name}\""),
                ))),
            },
            Expr::Sign(sign, operand) => {
                self.operand(operand, scope)?.iter().try_for_each(|item| match item {
                    Item::Json(Json::Number(number)) => give(&Json::Number(if *sign == "-" {
                        number.neg()
                    } else {
                        number.clone()
                    })),
                    _ => fail(
                        Kind::JsonNumberNotFound,
                        format!("operand of unary jsonpath operator {sign} is not a numeric value"),
                    ),
                })
            }
            Expr::Binary(operator, left, right) if !expr.is_predicate() => {
                give(&Json::Number(self.arithmetic(operator, left, right, scope)?))
            }
            Expr::Current => self.follow(scope.current, rest, scope, out),
            // The parser merges a chain that is the head of another.
            Expr::Chain(head, accessors) => self.items(head, accessors, scope, out),
            _ => give(&self.holds(expr, scope)?.map_or(Json::Null, Json::Bool)),
        }
    }

    /// Returns the items of an operand. In lax mode, an array stands for its elements.
    fn operand(&self, expr: &Expr, scope: Scope<'_>) -> Outcome<Vec<Item>> {
        let (mut items, mut flat) = (Vec::new(), Vec::new());
        self.items(expr, &[], scope, &mut items)?;
        for item in items {
            match item {
                Item::Json(Json::Array(elements)) if self.is_lax => {
                    flat.extend(elements.into_iter().map(Item::Json))
                }
                item => flat.push(item),
            }
        }
        Ok(flat)
    }

    fn arithmetic(
        &self,
        operator: &str,
        left: &Expr,
        right: &Expr,
        scope: Scope<'_>,
    ) -> Outcome<Numeric> {
        let single = |side: &str, items: Vec<Item>| match &items[..] {
            [Item::Json(Json::Number(number))] => Ok(number.clone()),
            _ => fail(
                Kind::JsonSingleton,
                format!(
                    "{side} operand of jsonpath operator {operator} is not a single numeric value"
                ),
            ),
        };
        let (left, right) = (self.operand(left, scope)?, self.operand(right, scope)?);
        let (left, right) = (single("left", left)?, single("right", right)?);
        match operator {
            "+" => left.add(&right),
            "-" => left.sub(&right),
            "*" => left.mul(&right),
            "/" => left.div(&right),
            _ => left.rem(&right),
        }
        .map_err(Failure::Item)
    }

    /// Applies accessors to a value, and adds the results to `out`.
    pub fn follow(
        &self,
        value: Value<'_>,
        accessors: &[Accessor],
        scope: Scope<'_>,
        out: &mut Vec<Item>,
    ) -> Outcome {
        cortex_limits::poll();
        let Some((first, rest)) = accessors.split_first() else {
            out.push(match value {
                Value::Json(json) => Item::Json(json.clone()),
                Value::Time(moment) => Item::Time(moment.clone()),
            });
            return Ok(());
        };
        let takes_arrays = matches!(
            first,
            Accessor::AnyElement
                | Accessor::Elements(_)
                | Accessor::Descendants(..)
                | Accessor::Method("size" | "type", _)
        );
        stacker::maybe_grow(64 << 10, 1 << 20, || match value {
            Value::Json(Json::Array(elements)) if self.is_lax && !takes_arrays => elements
                .iter()
                .try_for_each(|it| self.step(Value::Json(it), first, rest, scope, out)),
            _ => self.step(value, first, rest, scope, out),
        })
    }

    fn step(
        &self,
        value: Value<'_>,
        accessor: &Accessor,
        rest: &[Accessor],
        scope: Scope<'_>,
        out: &mut Vec<Item>,
    ) -> Outcome {
        let mut give = |value: &Json| self.follow(Value::Json(value), rest, scope, out);
        let misfit =
            |kind, message: &str| if scope.is_lenient { Ok(()) } else { fail(kind, message) };
        match (accessor, value) {
            (Accessor::Key(key), Value::Json(Json::Object(members))) => {
                match members.binary_search_by(|(it, _)| (it.len(), &**it).cmp(&(key.len(), key))) {
                    Ok(at) => give(&members[at].1),
                    Err(_) => misfit(
                        Kind::JsonMemberNotFound,
                        &format!("JSON object does not contain key \"{key}\""),
                    ),
                }
            }
            (Accessor::Key(_), _) => misfit(
                Kind::JsonMemberNotFound,
                "jsonpath member accessor can only be applied to an object",
            ),
            (Accessor::AnyKey, Value::Json(Json::Object(members))) => {
                members.iter().try_for_each(|it| give(&it.1))
            }
            (Accessor::AnyKey, _) => misfit(
                Kind::JsonObjectNotFound,
                "jsonpath wildcard member accessor can only be applied to an object",
            ),
            (Accessor::AnyElement, Value::Json(Json::Array(elements))) => {
                elements.iter().try_for_each(give)
            }
            (Accessor::AnyElement, _) if self.is_lax => self.follow(value, rest, scope, out),
            (Accessor::AnyElement, _) => misfit(
                Kind::JsonArrayNotFound,
                "jsonpath wildcard array accessor can only be applied to an array",
            ),
            (Accessor::Elements(subscripts), Value::Json(Json::Array(elements))) => self
                .each_subscript(subscripts, elements.len(), scope, &mut |at| give(&elements[at])),
            (Accessor::Elements(subscripts), _) if self.is_lax => {
                self.each_subscript(subscripts, 1, scope, &mut |_| {
                    self.follow(value, rest, scope, out)
                })
            }
            (Accessor::Elements(_), _) => misfit(
                Kind::JsonArrayNotFound,
                "jsonpath array accessor can only be applied to an array",
            ),
            (Accessor::Descendants(first, last), _) => self.descendants(
                value,
                (*first, *last),
                rest,
                Scope { is_lenient: true, ..scope },
                out,
            ),
            (Accessor::Filter(condition), _) => {
                match self.holds(condition, Scope { current: value, ..scope })? {
                    Some(true) => self.follow(value, rest, scope, out),
                    _ => Ok(()),
                }
            }
            (Accessor::Method(name, argument), _) => {
                let results = self.method(name, argument.as_deref(), value, scope)?;
                results.iter().try_for_each(|it| self.follow(it.as_value(), rest, scope, out))
            }
        }
    }

    fn each_subscript(
        &self,
        subscripts: &[(Expr, Option<Expr>)],
        length: usize,
        scope: Scope<'_>,
        visit: &mut dyn FnMut(usize) -> Outcome,
    ) -> Outcome {
        let last = length as i64 - 1;
        let number = |expr: &Expr| {
            let mut items = Vec::new();
            self.items(expr, &[], Scope { last, ..scope }, &mut items)?;
            let [Item::Json(Json::Number(number))] = &items[..] else {
                return fail(
                    Kind::JsonSubscript,
                    "jsonpath array subscript is not a single numeric value",
                );
            };
            let whole = number.trunc(0).to_integer::<i32>("integer").map(i64::from);
            whole.or_else(|_| {
                fail(Kind::JsonSubscript, "jsonpath array subscript is out of integer range")
            })
        };
        for (from, to) in subscripts {
            let from = number(from)?;
            let to = to.as_ref().map_or(Ok(from), number)?;
            if !scope.is_lenient && (from < 0 || from > to || to > last) {
                return fail(Kind::JsonSubscript, "jsonpath array subscript is out of bounds");
            }
            (from.max(0)..=to.min(last)).try_for_each(|at| visit(at as usize))?;
        }
        Ok(())
    }

    fn descendants(
        &self,
        value: Value<'_>,
        (first, last): (u32, u32),
        rest: &[Accessor],
        scope: Scope<'_>,
        out: &mut Vec<Item>,
    ) -> Outcome {
        let mut pending = vec![(value, 0)];
        while let Some((value, level)) = pending.pop() {
            let is_leaf =
                level > 0 && !matches!(value, Value::Json(Json::Array(_) | Json::Object(_)));
            if level >= first || (first, last) == (LAST_LEVEL, LAST_LEVEL) && is_leaf {
                self.follow(value, rest, scope, out)?;
            }
            match value {
                _ if level == last => {}
                Value::Json(Json::Array(elements)) => {
                    pending.extend(elements.iter().rev().map(|it| (Value::Json(it), level + 1)))
                }
                Value::Json(Json::Object(members)) => {
                    pending.extend(members.iter().rev().map(|it| (Value::Json(&it.1), level + 1)))
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Evaluates a predicate. `None` is unknown.
    fn holds(&self, predicate: &Expr, scope: Scope<'_>) -> Outcome<Option<bool>> {
        match self.test(predicate, scope) {
            Err(Failure::Item(_)) => Ok(None),
            answer => answer,
        }
    }

    fn test(&self, predicate: &Expr, scope: Scope<'_>) -> Outcome<Option<bool>> {
        match predicate {
            Expr::Not(condition) => Ok(self.holds(condition, scope)?.map(|it| !it)),
            Expr::IsUnknown(condition) => Ok(Some(self.holds(condition, scope)?.is_none())),
            Expr::Exists(path) => {
                let mut items = Vec::new();
                self.find_one(path, scope, &mut items).map(|()| Some(!items.is_empty()))
            }
            Expr::Binary(operator @ ("&&" | "||"), left, right) => {
                let (decisive, left) = (Some(*operator == "||"), self.holds(left, scope)?);
                let right = if left == decisive { left } else { self.holds(right, scope)? };
                Ok(if right == decisive { right } else { left.and(right) })
            }
            Expr::Like(text, pattern, flags) => {
                self.any(self.operand(text, scope)?.iter().map(|item| {
                    match item {
                        Item::Json(Json::String(text)) => {
                            regex::matches_xquery(text, pattern, flags)
                                .map(Some)
                                .map_err(Failure::Fatal)
                        }
                        _ => Ok(None),
                    }
                }))
            }
            Expr::Binary(operator, left, right) => {
                let (left, mut others) = (self.operand(left, scope)?, Vec::new());
                match *operator {
                    "starts with" => self.items(right, &[], scope, &mut others)?,
                    _ => others = self.operand(right, scope)?,
                }
                self.any(left.iter().flat_map(|left| {
                    others.iter().map(move |right| self.compare(operator, left, right))
                }))
            }
            _ => Ok(None),
        }
    }

    /// Combines the answers for all items. In strict mode, one unknown answer outweighs the others.
    fn any(&self, answers: impl Iterator<Item = Outcome<Option<bool>>>) -> Outcome<Option<bool>> {
        let (decisive, mut result) = (self.is_lax.then_some(true), Some(false));
        for answer in answers {
            cortex_limits::poll();
            match answer? {
                answer if answer == decisive => return Ok(answer),
                Some(false) => {}
                answer => result = answer,
            }
        }
        Ok(result)
    }

    fn compare(&self, operator: &str, left: &Item, right: &Item) -> Outcome<Option<bool>> {
        use Item::{Json as J, Time};
        let order = match (left, right) {
            (J(Json::String(text)), J(Json::String(start))) if operator == "starts with" => {
                return Ok(Some(text.starts_with(&**start)));
            }
            _ if operator == "starts with" => None,
            (J(Json::Null), J(Json::Null)) => Some(Ordering::Equal),
            (J(Json::Null), _) | (_, J(Json::Null)) => return Ok(Some(operator == "!=")),
            (J(Json::Bool(left)), J(Json::Bool(right))) => Some(left.cmp(right)),
            (J(Json::Number(left)), J(Json::Number(right))) => Some(left.cmp(right)),
            (J(Json::String(left)), J(Json::String(right))) => Some(left.cmp(right)),
            (Time(left), Time(right)) => {
                left.compare(right, self.uses_zone, self.context).map_err(Failure::Fatal)?
            }
            _ => None,
        };
        Ok(order.map(|order| match operator {
            "==" => order.is_eq(),
            "!=" => order.is_ne(),
            "<" => order.is_lt(),
            "<=" => order.is_le(),
            ">" => order.is_gt(),
            _ => order.is_ge(),
        }))
    }
}
