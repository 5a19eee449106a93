//! What a condition requires of the terms of a row.

use cortex_shard_api::{
    Datum, SqlType, ValueError,
    key::{is_exactly_keyed, terms::TERM_BYTES_MAX},
    value::{hstore, jsonpath},
};
use cortex_text_search::{
    query::{Node, Operator, Query},
    trigrams,
};

use super::{json, of_element, of_key, of_pair, of_trigram, relation::Relation};
use crate::kernels::values::{array, float, int, make_int, text};

/// Further clauses rarely exclude enough rows to pay for their seeks.
const CLAUSES_MAX: usize = 16;
/// A clause with more terms is left out. The scan opens an iterator for each term.
const TERMS_MAX: usize = 4_096;

/// A term of the key at a place in the index, and whether longer terms match too.
type Wanted = (usize, Vec<u8>, bool);

/// A row needs at least `n_needed` of the terms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Needs {
    pub terms: Vec<Wanted>,
    pub n_needed: usize,
}

/// Conditions that every matching row satisfies. Without any, the index cannot exclude a row.
#[derive(Clone, Debug, Default)]
pub struct Search {
    pub clauses: Vec<Needs>,
    /// True if every row that satisfies the clauses matches.
    pub is_exact: bool,
}

/// The functions that an index serves, each with the position of the indexed argument.
const SEARCHABLE: [(&str, usize); 26] = [
    ("ts_match_vq", 0),
    ("ts_match_qv", 1),
    ("arraycontains", 0),
    ("arraycontained", 1),
    ("arrayoverlap", 0),
    ("arrayoverlap", 1),
    ("jsonb_contains", 0),
    ("jsonb_contained", 1),
    ("jsonb_exists", 0),
    ("jsonb_exists_any", 0),
    ("jsonb_exists_all", 0),
    ("jsonb_path_exists_opr", 0),
    ("jsonb_path_match_opr", 0),
    ("hs_contains", 0),
    ("hs_contained", 1),
    ("exist", 0),
    ("exists_any", 0),
    ("exists_all", 0),
    ("textlike", 0),
    ("texticlike", 0),
    ("similarity_op", 0),
    ("similarity_op", 1),
    ("word_similarity_op", 1),
    ("word_similarity_commutator_op", 0),
    ("strict_word_similarity_op", 1),
    ("strict_word_similarity_commutator_op", 0),
];

/// Stands for the equality functions of the keys that are a single term.
pub const EQUALITY: &str = "=";

/// Returns true if an inverted index on the argument at this position can serve the function.
pub fn is_searchable(function: &str, position: usize) -> bool {
    SEARCHABLE.contains(&(function, position))
}

impl Search {
    pub(super) fn at_least(n_needed: usize, terms: impl IntoIterator<Item = Vec<u8>>) -> Search {
        Search::of(Needs { terms: terms.into_iter().map(|it| (0, it, false)).collect(), n_needed })
    }

    pub(super) fn of(mut needs: Needs) -> Search {
        needs.terms.sort_unstable();
        needs.terms.dedup();
        if needs.n_needed == 0 || needs.terms.len() > TERMS_MAX {
            return Search::default();
        }
        // A long term is stored as a hash, and a shard ignores a prefix with too many rows.
        let is_exact = needs
            .terms
            .iter()
            .all(|(_, term, is_prefix)| term.len() <= TERM_BYTES_MAX && !is_prefix);
        Search { clauses: vec![needs], is_exact }
    }

    pub(super) fn all(terms: impl IntoIterator<Item = Vec<u8>>) -> Search {
        terms
            .into_iter()
            .map(|term| Search::at_least(1, [term]))
            .reduce(Search::and)
            .unwrap_or_default()
    }

    fn exact_only_if(self, condition: bool) -> Search {
        Search { is_exact: self.is_exact && condition, ..self }
    }

    /// Returns the search for rows that satisfy both.
    pub fn and(mut self, other: Search) -> Search {
        for needs in other.clauses {
            if self.clauses.len() == CLAUSES_MAX {
                self.is_exact = false;
            } else if !self.clauses.contains(&needs) {
                self.clauses.push(needs);
            }
        }
        self.exact_only_if(other.is_exact)
    }

    /// Returns the search for rows that satisfy either.
    pub fn or(self, other: Search) -> Search {
        cortex_limits::poll();
        let pairs = self
            .clauses
            .iter()
            .flat_map(|left| other.clauses.iter().map(move |right| (left, right)));
        let has_all = self.clauses.len() * other.clauses.len() <= CLAUSES_MAX;
        let unions = pairs.take(CLAUSES_MAX).map(|(left, right)| {
            Search::of(Needs {
                terms: [&left.terms[..], &right.terms].concat(),
                n_needed: left.n_needed.min(right.n_needed),
            })
        });
        unions
            .reduce(Search::and)
            .unwrap_or_default()
            .exact_only_if(self.is_exact && other.is_exact && has_all)
    }

    /// The index stores neither weights nor positions.
    fn of_query(node: &Node) -> Search {
        match node {
            Node::Term(term) => Search::of(Needs {
                terms: vec![(0, term.text.clone().into_bytes(), term.is_prefix)],
                n_needed: 1,
            })
            .exact_only_if(term.weights == 0),
            Node::Not(_) => Search::default(),
            Node::Binary(Operator::Or, left, right) => {
                Search::of_query(left).or(Search::of_query(right))
            }
            Node::Binary(operator, left, right) => Search::of_query(left)
                .and(Search::of_query(right))
                .exact_only_if(*operator == Operator::And),
        }
    }

    /// Returns the search for a call of a searchable function. One argument is the key at `place`
    /// in the index, of type `ty`, and `others` are the values of the other arguments.
    pub fn of_call(
        function: &str,
        (place, ty): (usize, SqlType),
        others: &[Datum],
    ) -> Result<Search, ValueError> {
        let Some(value) = others.first().filter(|it| !it.is_null()) else {
            return Ok(Search::at_least(1, []));
        };
        let present =
            || Ok::<_, ValueError>(array(value)?.elements.iter().filter(|it| !it.is_null()));
        let keys = || present()?.map(|it| text(it).map(of_key)).collect::<Result<Vec<_>, _>>();
        let elements =
            || present().map(|all| all.map(|it| of_element(it, ty.element().unwrap_or(ty))));
        let mut search = match function {
            _ if let Some(relation) = Relation::named(function) => relation.search(value, ty)?,
            "ts_match_vq" | "ts_match_qv" => Query::parse(text(value)?)?
                .0
                .map_or_else(|| Search::at_least(1, []), |it| Search::of_query(&it)),
            EQUALITY if ty.is_integer() => {
                Search::all([of_element(&make_int(int(value)?, ty)?, ty)])
            }
            EQUALITY => Search::all([of_element(value, ty)]),
            "arraycontains" | "arraycontained" => Search::all(elements()?),
            "arrayoverlap" => Search::at_least(1, elements()?),
            "jsonb_contains" | "jsonb_contained" => {
                Search::all(json::of_document(text(value)?, false)?)
            }
            "jsonb_path_exists_opr" => json::of_path(&jsonpath::parse(text(value)?)?.expr, None).1,
            "jsonb_path_match_opr" => {
                json::of_predicate(&jsonpath::parse(text(value)?)?.expr, None)
            }
            "hs_contains" | "hs_contained" => Search::all(
                hstore::pairs(text(value)?).map(|(key, value)| of_pair(&key, value.as_deref())),
            ),
            "jsonb_exists" | "exist" => Search::all([of_key(text(value)?)]),
            "jsonb_exists_any" | "exists_any" => Search::at_least(1, keys()?),
            "jsonb_exists_all" | "exists_all" => Search::all(keys()?),
            "textlike" | "texticlike" => {
                Search::all(trigrams::of_pattern(text(value)?).into_iter().map(of_trigram))
            }
            _ => {
                // A similarity is at most the share of the value's trigrams that the row has. The
                // margin covers its rounding.
                let (wanted, threshold) =
                    (trigrams::of_text(text(value)?), others.get(1).map_or(Ok(0.0), float)?);
                Search::at_least(
                    ((threshold - 1e-6) * wanted.len() as f64).ceil() as usize,
                    wanted.into_iter().map(of_trigram),
                )
            }
        };
        search.clauses.iter_mut().flat_map(|it| &mut it.terms).for_each(|it| it.0 = place);
        Ok(search.exact_only_if(match value {
            _ if ty == SqlType::Tsvector => true,
            Datum::Array(wanted) => {
                ty.element().is_some_and(is_exactly_keyed)
                    && !wanted.elements.iter().any(Datum::is_null)
            }
            _ => false,
        }))
    }
}
