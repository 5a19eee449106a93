//! Walks over syntax trees.
//!
//! sqlparser compiles a walk over the whole syntax for each type of visitor, which is about 1,500
//! functions. These walks hide every visitor behind one type, and `Tree` has no generic method, so
//! that code is compiled once, in this crate.

#![expect(clippy::disallowed_methods, reason = "the only callers of sqlparser's walks")]

use std::ops::ControlFlow;

use sqlparser::ast::{
    Delete, Expr, Merge, ObjectName, OrderBy, Query, Select, SelectItem, SetExpr, Statement,
    TableFactor, Update, ValueWithSpan, Visit, VisitMut, Visitor, VisitorMut, With,
};

/// A node at which a walk can start.
pub trait Tree {
    fn walk(&self, visitor: &mut dyn Visitor<Break = ()>) -> ControlFlow<()>;
}

/// A node at which a walk that changes nodes can start.
pub trait TreeMut {
    fn walk_mut(&mut self, visitor: &mut dyn VisitorMut<Break = ()>) -> ControlFlow<()>;
}

/// A reference to a node of any type. An optimized build compiles the walk again in each crate that
/// uses this, so prefer to add the type to `trees!`.
pub struct AnyTree<T>(pub T);

impl<T: Visit> Tree for AnyTree<&T> {
    fn walk(&self, visitor: &mut dyn Visitor<Break = ()>) -> ControlFlow<()> {
        <T as Visit>::visit(self.0, &mut Erased(visitor))
    }
}

impl<T: VisitMut> TreeMut for AnyTree<&mut T> {
    fn walk_mut(&mut self, visitor: &mut dyn VisitorMut<Break = ()>) -> ControlFlow<()> {
        <T as VisitMut>::visit(self.0, &mut Erased(visitor))
    }
}

macro_rules! trees {
    ($($node:ty,)*) => {$(
        impl Tree for $node {
            #[inline(never)]
            fn walk(&self, visitor: &mut dyn Visitor<Break = ()>) -> ControlFlow<()> {
                AnyTree(self).walk(visitor)
            }
        }

        impl TreeMut for $node {
            #[inline(never)]
            fn walk_mut(&mut self, visitor: &mut dyn VisitorMut<Break = ()>) -> ControlFlow<()> {
                AnyTree(self).walk_mut(visitor)
            }
        }
    )*};
}

trees! {
    Statement, Box<Statement>, Query, Box<Query>, SetExpr, Box<SetExpr>, Expr, Box<Expr>,
    Select, SelectItem, TableFactor, OrderBy, Option<With>, Update, Delete, Merge,
}

/// A visitor whose break value is stored, so that its type is not part of the walk.
struct Stopping<'a, V, B> {
    visitor: &'a mut V,
    outcome: ControlFlow<B>,
}

struct Erased<'a, V: ?Sized>(&'a mut V);

macro_rules! forward {
    ($($hook:ident: $node:ty,)*) => {
        forward!(Visitor, $($hook: &$node,)*);
        forward!(VisitorMut, $($hook: &mut $node,)*);
    };
    ($visitor:ident, $($hook:ident: $node:ty,)*) => {
        impl<B, V: $visitor<Break = B>> $visitor for Stopping<'_, V, B> {
            type Break = ();

            $(fn $hook(&mut self, node: $node) -> ControlFlow<()> {
                self.visitor.$hook(node).map_break(|it| self.outcome = ControlFlow::Break(it))
            })*
        }

        impl<V: $visitor<Break = ()> + ?Sized> $visitor for Erased<'_, V> {
            type Break = ();

            $(fn $hook(&mut self, node: $node) -> ControlFlow<()> {
                self.0.$hook(node)
            })*
        }
    };
}

forward! {
    pre_visit_query: Query,
    post_visit_query: Query,
    pre_visit_select: Select,
    post_visit_select: Select,
    pre_visit_relation: ObjectName,
    post_visit_relation: ObjectName,
    pre_visit_table_factor: TableFactor,
    post_visit_table_factor: TableFactor,
    pre_visit_expr: Expr,
    post_visit_expr: Expr,
    pre_visit_statement: Statement,
    post_visit_statement: Statement,
    pre_visit_value: ValueWithSpan,
    post_visit_value: ValueWithSpan,
}

/// Calls the visitor for each node of the tree.
pub fn visit<V: Visitor>(tree: &impl Tree, visitor: &mut V) -> ControlFlow<V::Break> {
    let mut stopping = Stopping { visitor, outcome: ControlFlow::Continue(()) };
    let _ = tree.walk(&mut stopping);
    stopping.outcome
}

/// Calls the visitor for each node of the tree, which it may change.
pub fn visit_mut<V: VisitorMut>(tree: &mut impl TreeMut, visitor: &mut V) -> ControlFlow<V::Break> {
    let mut stopping = Stopping { visitor, outcome: ControlFlow::Continue(()) };
    let _ = tree.walk_mut(&mut stopping);
    stopping.outcome
}

macro_rules! closure_walk {
    ($doc:literal, $name:ident, $tree:ty, $walk:ident, $visitor:ident, $hook:ident, $node:ty) => {
        #[doc = $doc]
        pub fn $name<B>(tree: $tree, each: impl FnMut($node) -> ControlFlow<B>) -> ControlFlow<B> {
            struct Each<F>(F);
            impl<B, F: FnMut($node) -> ControlFlow<B>> $visitor for Each<F> {
                type Break = B;

                fn $hook(&mut self, node: $node) -> ControlFlow<B> {
                    self.0(node)
                }
            }
            $walk(tree, &mut Each(each))
        }
    };
}

closure_walk! {
    "Calls `each` for every expression, before its operands.",
    expressions, &impl Tree, visit, Visitor, pre_visit_expr, &Expr
}
closure_walk! {
    "Calls `each` for every expression, after its operands.",
    expressions_mut, &mut impl TreeMut, visit_mut, VisitorMut, post_visit_expr, &mut Expr
}
closure_walk! {
    "Calls `each` for the name of every relation.",
    relations, &impl Tree, visit, Visitor, pre_visit_relation, &ObjectName
}
closure_walk! {
    "Calls `each` for the name of every relation, which it may change.",
    relations_mut, &mut impl TreeMut, visit_mut, VisitorMut, post_visit_relation, &mut ObjectName
}
