//! The order of queries, and `ts_rewrite`, which finds subqueries by that order.

use crate::{
    Result,
    query::{DEPTH_MAX, Node, Operator, Query, Term, too_deep},
};

/// Returns the checksum by which PostgreSQL orders terms. It is not the standard CRC-32.
fn checksum(text: &str) -> u32 {
    let entry = |index: u32| {
        (0..8).fold(index, |it, _| if it & 1 == 1 { 0xedb8_8320 ^ (it >> 1) } else { it >> 1 })
    };
    !text.bytes().fold(u32::MAX, |sum, byte| entry((sum >> 24) ^ u32::from(byte)) ^ (sum << 8))
}

/// A query in which AND and OR have any number of operands, from right to left.
#[derive(Clone)]
enum Tree {
    Term(Term),
    /// The operator is `None` for NOT.
    Operation(Option<Operator>, Vec<Tree>),
}

impl Tree {
    fn of(node: &Node) -> Tree {
        match node {
            Node::Term(term) => Tree::Term(term.clone()),
            Node::Not(operand) => Tree::Operation(None, vec![Tree::of(operand)]),
            Node::Binary(operator, left, right) => {
                Tree::Operation(Some(*operator), vec![Tree::of(right), Tree::of(left)])
            }
        }
    }

    /// Returns bytes that order trees. They ignore the weights and prefix flags of terms.
    fn key(&self) -> Vec<u8> {
        cortex_limits::poll();
        match self {
            Tree::Term(term) => [
                &[5][..],
                &(checksum(&term.text) ^ 0x7fff_ffff).to_be_bytes(),
                term.text.as_bytes(),
                &[0],
            ]
            .concat(),
            Tree::Operation(operator, operands) => {
                let (rank, distance) = match operator {
                    Some(Operator::Phrase(distance)) => (1, *distance),
                    Some(Operator::Or) => (2, 0),
                    Some(Operator::And) => (3, 0),
                    None => (4, 0),
                };
                let head = [rank].into_iter().chain((!(operands.len() as u32)).to_be_bytes());
                head.chain(operands.iter().flat_map(Tree::key))
                    .chain((!distance).to_be_bytes())
                    .collect()
            }
        }
    }

    /// Sorts the operands of AND and OR, after it `merges` nested operations of the same kind.
    fn normalized(self, merges: bool) -> Tree {
        let Tree::Operation(operator, operands) = self else { return self };
        let (is_associative, mut all) =
            (matches!(operator, Some(Operator::And | Operator::Or)), Vec::new());
        let mut pending: Vec<Tree> = operands.into_iter().rev().collect();
        while let Some(operand) = pending.pop() {
            match operand {
                Tree::Operation(inner, operands)
                    if merges && is_associative && inner == operator =>
                {
                    pending.extend(operands.into_iter().rev())
                }
                operand => all.push(operand.normalized(merges)),
            }
        }
        if is_associative {
            all.sort_by_cached_key(Tree::key);
        }
        Tree::Operation(operator, all)
    }

    fn replaced(self, target: &Tree, substitute: Option<&Tree>) -> Option<Tree> {
        if self.key() == target.key() {
            return substitute.cloned();
        }
        let Tree::Operation(operator, mut operands) = self else { return Some(self) };
        let mut found = false;
        if let Tree::Operation(Some(Operator::And | Operator::Or), wanted) = target
            && matches!(target, Tree::Operation(it, _) if *it == operator)
        {
            let mut rest = operands.clone();
            found = wanted.iter().map(Tree::key).all(|key| {
                rest.iter().position(|it| it.key() == key).map(|at| rest.remove(at)).is_some()
            });
            if found {
                operands = rest
                    .into_iter()
                    .chain(substitute.cloned().map(|it| it.normalized(false)))
                    .collect();
                operands.sort_by_cached_key(Tree::key);
            }
        }
        if !found {
            operands =
                operands.into_iter().filter_map(|it| it.replaced(target, substitute)).collect();
        }
        match operands.len() {
            0 => None,
            1 if operator.is_some() => operands.pop(),
            _ => Some(Tree::Operation(operator, operands)),
        }
    }

    fn into_node(self) -> Result<Node> {
        let (operator, operands) = match self {
            Tree::Term(term) => return Ok(Node::Term(term)),
            Tree::Operation(_, operands) if operands.len() > DEPTH_MAX => return Err(too_deep()),
            Tree::Operation(operator, operands) => (operator, operands),
        };
        let mut nodes = operands.into_iter().map(Tree::into_node).collect::<Result<Vec<_>>>()?;
        let Some(operator) = operator else { return Ok(Node::Not(nodes.swap_remove(0).into())) };
        // PostgreSQL pairs the operands in this order, which shows in the text of the result.
        while nodes.len() > 1 {
            let left = nodes.swap_remove(1);
            let right = std::mem::replace(
                &mut nodes[0],
                Node::Term(Term { text: String::new(), weights: 0, is_prefix: false }),
            );
            nodes[0] = Node::Binary(operator, left.into(), right.into());
        }
        Ok(nodes.swap_remove(0))
    }
}

impl Query {
    /// Returns bytes in the order of queries: by size, then by structure.
    pub fn sort_key(&self) -> Vec<u8> {
        let Some(root) = &self.0 else { return Vec::new() };
        let sizes = [root.nodes().len(), root.terms().iter().map(|it| it.text.len() + 1).sum()];
        sizes
            .into_iter()
            .flat_map(|it| (it as u32).to_be_bytes())
            .chain(Tree::of(root).key())
            .collect()
    }

    /// Replaces each occurrence of `target`.
    pub fn rewritten(&self, target: &Query, substitute: &Query) -> Result<Query> {
        let (Some(root), Some(target)) = (&self.0, &target.0) else { return Ok(self.clone()) };
        let substitute = substitute.0.as_ref().map(Tree::of);
        let replaced = Tree::of(root)
            .normalized(true)
            .replaced(&Tree::of(target).normalized(true), substitute.as_ref());
        Query::new(replaced.map(Tree::into_node).transpose()?)
    }
}
