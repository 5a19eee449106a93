//! Matching with PostgreSQL's rules: the earliest match, then the longest or shortest one.
//!
//! All positions are byte offsets. Only back-references and counted loops around groups need
//! backtracking. A step limit ends searches that would take too long.

use std::{cell::RefCell, collections::HashSet, ops::Range};

use cortex_shard_api::{ValueError, ValueErrorKind};
use regex::Regex;

use super::{
    accelerator::Accelerator,
    automaton::{Automata, Context, Direction, StateId},
    classes::is_word,
    pieces::{Piece, Shape},
    syntax::{Constraint, Count, Options, parse},
};
use crate::kernels::{call::Result, strings::letters::lower_char};

/// One charge can stand for a step of thousands of states.
const CHARGES_PER_POLL: usize = 32;

/// Steps allowed for one text, plus `STEPS_PER_BYTE` for each of its bytes.
const STEPS_MAX: usize = 200_000_000;
const STEPS_PER_BYTE: usize = 64;

/// Steps charged for storing a backtracking position, so that the step limit also limits memory.
const STEPS_PER_POSITION: usize = 8;

/// Steps charged for starting a scan or dividing a piece, which costs more than one character.
const STEPS_PER_CALL: usize = 16;

const STACK_RED_ZONE: usize = 64 << 10;
const STACK_SEGMENT: usize = 1 << 20;

/// The extent of a match at index 0, and of each group that took part at the group's number.
pub(super) type Captures = Vec<Option<Range<usize>>>;

/// A compiled pattern.
#[derive(Debug)]
pub(super) struct Pattern {
    root: Piece,
    n_groups: usize,
    constraints: Vec<Constraint>,
    /// The automaton of each constraint that is a look-around.
    lookarounds: Vec<Option<StateId>>,
    /// True if a constraint can hold elsewhere than at the two ends of a text.
    has_inner_constraints: bool,
    ignores_case: bool,
    is_ascii: bool,
    accelerator: Option<Accelerator>,
    automata: RefCell<Automata>,
}

impl Pattern {
    pub fn new(source: &str, options: Options) -> Result<Pattern> {
        let syntax = parse(source, options)?;
        let mut automata = Automata::new(syntax.groups.clone());
        let root = Piece::of(&syntax.root);
        automaton(&mut automata, &root, Direction::Forward)?;
        let lookarounds = syntax.constraints.iter().map(|constraint| match constraint {
            Constraint::Lookaround { node, is_ahead, .. } => {
                automata.add(node, lookaround_direction(*is_ahead)).map(Some)
            }
            _ => Ok(None),
        });
        let lookarounds = lookarounds.collect::<Result<_>>()?;
        let is_at_end = |it: &Constraint| matches!(it, Constraint::TextStart | Constraint::TextEnd);
        Ok(Pattern {
            root,
            n_groups: syntax.groups.len(),
            lookarounds,
            has_inner_constraints: !syntax.constraints.iter().all(is_at_end),
            ignores_case: syntax.ignores_case,
            is_ascii: options.is_ascii,
            accelerator: Accelerator::new(&syntax),
            constraints: syntax.constraints,
            automata: RefCell::new(automata),
        })
    }

    /// True if the ctype of the pattern can give the character a case or a class.
    fn classifies(&self, c: char) -> bool {
        c.is_ascii() || !self.is_ascii
    }

    pub fn is_match(&self, text: &str) -> Result<bool> {
        if let Some(regex) = self.accelerated(text) {
            return Ok(regex.is_match(text));
        }
        let automata = &mut *self.automata.borrow_mut();
        let mut search = Search::new(self, automata, text)?;
        if self.root.traits.has_backreferences {
            return Ok(search.find(0, false)?.is_some());
        }
        let start = automaton(search.automata, &self.root, Direction::Forward)?;
        let mut is_found = false;
        search.scan(start, 0, text.len(), Restarts::Everywhere, |_| {
            is_found = true;
            false
        })?;
        Ok(is_found)
    }

    /// Passes each match from `from` on to `visit`, until `visit` returns false. Groups are
    /// located only if `needs_groups`.
    pub fn for_each_match(
        &self,
        text: &str,
        mut from: usize,
        needs_groups: bool,
        visit: &mut dyn FnMut(Range<usize>, &Captures) -> Result<bool>,
    ) -> Result<()> {
        let automata = &mut *self.automata.borrow_mut();
        let mut search = Search::new(self, automata, text)?;
        while from <= text.len()
            && let Some(whole) = search.find(from, needs_groups)?
        {
            cortex_limits::poll();
            from = if whole.is_empty() { after(text, whole.end) } else { whole.end };
            if !visit(whole, &search.captures)? {
                break;
            }
        }
        Ok(())
    }

    fn accelerated(&self, text: &str) -> Option<&Regex> {
        self.accelerator.as_ref()?.for_text(text)
    }
}

/// Returns the position after the character at `at`, or one past the end of the text.
fn after(text: &str, at: usize) -> usize {
    at + text[at..].chars().next().map_or(1, char::len_utf8)
}

/// A backward scan ends at the positions where a look-ahead matches, and vice versa.
fn lookaround_direction(is_ahead: bool) -> Direction {
    if is_ahead { Direction::Backward } else { Direction::Forward }
}

fn automaton(automata: &mut Automata, piece: &Piece, direction: Direction) -> Result<StateId> {
    let slot = &piece.automata[direction as usize];
    let start = match slot.get() {
        Some(start) => start,
        None => automata.add(&piece.node, direction)?,
    };
    slot.set(Some(start));
    Ok(start)
}

/// A set of positions within a part of the text.
struct Positions {
    first: usize,
    bits: Vec<u64>,
}

impl Positions {
    fn new(first: usize, last: usize) -> Positions {
        Positions { first, bits: vec![0; (last - first) / 64 + 1] }
    }

    fn insert(&mut self, at: usize) {
        let offset = at - self.first;
        self.bits[offset / 64] |= 1 << (offset % 64);
    }

    fn contains(&self, at: usize) -> bool {
        let offset = at - self.first;
        (self.bits[offset / 64] >> (offset % 64)) & 1 == 1
    }
}

/// The positions at which a scan begins a match.
#[derive(Clone, Copy)]
enum Restarts<'a> {
    /// Only the first position.
    Never,
    Everywhere,
    At(&'a Positions),
}

/// The state of matching one pattern against one text.
struct Search<'a> {
    pattern: &'a Pattern,
    automata: &'a mut Automata,
    text: &'a str,
    accelerated: Option<&'a Regex>,
    /// For each look-around, the positions at which its contents match.
    lookarounds: Vec<Option<Positions>>,
    /// The positions at which the pattern's automaton matches, once they are needed.
    starts: Option<Positions>,
    captures: Captures,
    steps_max: usize,
    n_charges: usize,
}

impl<'a> Search<'a> {
    fn new(pattern: &'a Pattern, automata: &'a mut Automata, text: &'a str) -> Result<Search<'a>> {
        automata.steps = 0;
        let mut search = Search {
            pattern,
            automata,
            text,
            accelerated: pattern.accelerated(text),
            lookarounds: Vec::new(),
            starts: None,
            captures: vec![None; pattern.n_groups + 1],
            steps_max: text.len().saturating_mul(STEPS_PER_BYTE).saturating_add(STEPS_MAX),
            n_charges: 0,
        };
        for (constraint, start) in pattern.constraints.iter().zip(&pattern.lookarounds) {
            let positions = match (constraint, *start) {
                (Constraint::Lookaround { is_ahead, .. }, Some(start)) => {
                    let (from, to) = if *is_ahead { (text.len(), 0) } else { (0, text.len()) };
                    Some(search.reachable(start, from, to, Restarts::Everywhere)?)
                }
                _ => None,
            };
            search.lookarounds.push(positions);
        }
        Ok(search)
    }

    #[inline]
    fn charge(&mut self, steps: usize) -> Result<()> {
        self.n_charges += 1;
        if self.n_charges.is_multiple_of(CHARGES_PER_POLL) {
            cortex_limits::poll();
        }
        self.automata.steps += steps;
        if self.automata.steps <= self.steps_max {
            return Ok(());
        }
        let message = format!("regular expression failed: more than {} steps", self.steps_max);
        Err(ValueError::new(ValueErrorKind::LimitExceeded, message)
            .with_hint("Anchor the pattern, or use fewer back-references and nested quantifiers."))
    }

    /// Evaluates the constraints at a position.
    #[inline]
    fn context(&self, at: usize) -> Context {
        let (is_start, is_end) = (at == 0, at == self.text.len());
        if !self.pattern.has_inner_constraints && !is_start && !is_end {
            return 0;
        }
        let (before, next) = (self.text[..at].chars().next_back(), self.text[at..].chars().next());
        let is_word = |c| self.pattern.classifies(c) && is_word(c);
        let words = || (before.is_some_and(is_word), next.is_some_and(is_word));
        let mut context = 0;
        // While a look-around is being prepared, only the constraints before it are evaluated.
        let constraints = self.pattern.constraints.iter().zip(&self.lookarounds);
        for (index, (constraint, positions)) in constraints.enumerate() {
            let holds = match constraint {
                Constraint::TextStart => is_start,
                Constraint::TextEnd => is_end,
                Constraint::LineStart => before.is_none_or(|c| c == '\n'),
                Constraint::LineEnd => next.is_none_or(|c| c == '\n'),
                Constraint::WordStart => words() == (false, true),
                Constraint::WordEnd => words() == (true, false),
                Constraint::WordBoundary => matches!(words(), (false, true) | (true, false)),
                Constraint::NoWordBoundary => matches!(words(), (false, false) | (true, true)),
                Constraint::Lookaround { is_negated, .. } => {
                    positions.as_ref().is_some_and(|it| it.contains(at)) != *is_negated
                }
            };
            context |= Context::from(holds) << index;
        }
        context
    }

    /// Runs an automaton from `from` toward `to`, which may be before it. Passes each position
    /// at which the automaton accepts to `visit`, until `visit` returns false.
    fn scan(
        &mut self,
        start: StateId,
        from: usize,
        to: usize,
        restarts: Restarts<'_>,
        mut visit: impl FnMut(usize) -> bool,
    ) -> Result<()> {
        self.charge(STEPS_PER_CALL)?;
        let text = self.text;
        let is_forward = from <= to;
        let mut chars = text[from.min(to)..from.max(to)].chars();
        let mut advance = |at: usize| match is_forward {
            true => chars.next().map(|c| (c, at + c.len_utf8())),
            false => chars.next_back().map(|c| (c, at - c.len_utf8())),
        };
        let mut at = from;
        while matches!(restarts, Restarts::At(positions) if !positions.contains(at)) {
            self.charge(1)?;
            let Some((_, next)) = advance(at) else { return Ok(()) };
            at = next;
        }
        let context = self.context(at);
        let mut set = self.automata.initial(start, context);
        loop {
            if self.automata.accepts(set) && !visit(at) {
                return Ok(());
            }
            let Some((c, next)) = advance(at) else { return Ok(()) };
            at = next;
            let restarts_here = match restarts {
                Restarts::Never if self.automata.is_dead(set) => return Ok(()),
                Restarts::Never => false,
                Restarts::Everywhere => true,
                Restarts::At(positions) => positions.contains(at),
            };
            let context = self.context(at);
            set = self.automata.step(set, c, restarts_here, context);
            self.charge(0)?;
        }
    }

    /// Returns all positions at which a scan accepts.
    fn reachable(
        &mut self,
        start: StateId,
        from: usize,
        to: usize,
        restarts: Restarts<'_>,
    ) -> Result<Positions> {
        let mut positions = Positions::new(from.min(to), from.max(to));
        self.charge(positions.bits.len())?;
        self.scan(start, from, to, restarts, |at| {
            positions.insert(at);
            true
        })?;
        Ok(positions)
    }

    /// Returns the first position from `from` on at which a match can start.
    fn next_start(&mut self, from: usize) -> Result<Option<usize>> {
        if let Some(regex) = self.accelerated {
            return Ok(regex.find_at(self.text, from).map(|found| found.start()));
        }
        let end = self.text.len();
        if self.starts.is_none() {
            let start = automaton(self.automata, &self.pattern.root, Direction::Backward)?;
            self.starts = Some(self.reachable(start, end, from, Restarts::Everywhere)?);
        }
        Ok(self.starts.as_ref().and_then(|starts| (from..=end).find(|at| starts.contains(*at))))
    }

    /// Finds the first match from `from` on, and leaves its groups in `captures`.
    fn find(&mut self, mut from: usize, needs_groups: bool) -> Result<Option<Range<usize>>> {
        let root = &self.pattern.root;
        let can_fail = root.traits.has_backreferences;
        while from <= self.text.len()
            && let Some(begin) = self.next_start(from)?
        {
            let mut ends = self.ends(root, begin..self.text.len(), can_fail, |_| true)?;
            while let Some(end) = ends.pop() {
                if !(needs_groups || can_fail) || self.divide(root, begin..end)? {
                    self.captures[0] = Some(begin..end);
                    return Ok(Some(begin..end));
                }
            }
            from = after(self.text, begin);
        }
        Ok(None)
    }

    /// Returns the allowed positions at which a piece that starts at `span.start` can end, the
    /// preferred one last. Without `needs_all` it returns only the preferred one.
    fn ends(
        &mut self,
        piece: &Piece,
        span: Range<usize>,
        needs_all: bool,
        is_allowed: impl Fn(usize) -> bool,
    ) -> Result<Vec<usize>> {
        let is_shortest = piece.traits.prefers_shortest();
        let mut ends = Vec::new();
        if let Shape::Backreference(group, count) = piece.shape {
            ends = self.backreference_ends(group, count, span)?;
            ends.retain(|end| is_allowed(*end));
        } else {
            let start = automaton(self.automata, piece, Direction::Forward)?;
            self.scan(start, span.start, span.end, Restarts::Never, |end| {
                if !is_allowed(end) {
                    return true;
                }
                if !needs_all {
                    ends.clear();
                }
                ends.push(end);
                needs_all || !is_shortest
            })?;
        }
        self.charge(ends.len() * STEPS_PER_POSITION)?;
        if is_shortest {
            ends.reverse();
        }
        Ok(ends)
    }

    /// Returns the positions after each allowed number of copies of a group's text, ascending.
    fn backreference_ends(
        &mut self,
        group: usize,
        count: Count,
        span: Range<usize>,
    ) -> Result<Vec<usize>> {
        let Some(captured) = self.captures[group].clone() else { return Ok(Vec::new()) };
        if captured.is_empty() {
            return Ok(vec![span.start]);
        }
        let (text, pattern) = (self.text, self.pattern);
        let fold =
            |c: char| if pattern.ignores_case && pattern.classifies(c) { lower_char(c) } else { c };
        let mut rest = text[span.clone()].chars();
        let mut ends = Vec::new();
        for copies in 0..=count.max.unwrap_or(u32::MAX) {
            if copies >= count.min {
                ends.push(span.end - rest.as_str().len());
            }
            let before = rest.as_str().len();
            let mut wanted = text[captured.clone()].chars();
            let is_copy = wanted.all(|c| rest.next().map(fold) == Some(fold(c)));
            self.charge(before - rest.as_str().len())?;
            if !is_copy {
                break;
            }
        }
        Ok(ends)
    }

    /// Locates the groups of a piece whose automaton accepts `span`. Returns false if a
    /// back-reference does not match.
    fn divide(&mut self, piece: &Piece, span: Range<usize>) -> Result<bool> {
        let groups = piece.traits.groups.clone();
        self.charge(STEPS_PER_CALL + groups.len())?;
        self.captures[groups.clone()].fill(None);
        let is_match =
            stacker::maybe_grow(STACK_RED_ZONE, STACK_SEGMENT, || self.divide_shape(piece, span))?;
        if !is_match {
            self.captures[groups].fill(None);
        }
        Ok(is_match)
    }

    fn divide_shape(&mut self, piece: &Piece, span: Range<usize>) -> Result<bool> {
        match &piece.shape {
            Shape::Plain => Ok(true),
            Shape::Group(number, inner) => {
                self.captures[*number] = Some(span.clone());
                self.divide(inner, span)
            }
            Shape::Backreference(group, count) => {
                Ok(self.backreference_ends(*group, *count, span.clone())?.contains(&span.end))
            }
            Shape::Sequence(pieces) => match pieces.as_slice() {
                [only] => self.divide(only, span),
                _ => self.divide_sequence(pieces, span, piece.traits.has_backreferences),
            },
            Shape::Choice(branches) => {
                for branch in branches {
                    if self.matches_exactly(branch, span.clone())? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            Shape::Loop { body, count, .. } if span.is_empty() => {
                // A greedy body matches the empty string once if it can, which sets its groups.
                let is_tried = count.min == 1 || count.min == 0 && !body.traits.prefers_shortest();
                Ok(is_tried && self.matches_exactly(body, span)? || count.min == 0)
            }
            Shape::Loop { body, count, rest } => self.divide_loop(body, *count, rest, span),
        }
    }

    fn matches_exactly(&mut self, piece: &Piece, span: Range<usize>) -> Result<bool> {
        let fits = !self.ends(piece, span.clone(), false, |end| end == span.end)?.is_empty();
        Ok(fits && self.divide(piece, span)?)
    }

    fn divide_sequence(
        &mut self,
        pieces: &[Piece],
        span: Range<usize>,
        can_fail: bool,
    ) -> Result<bool> {
        // For each piece, the ends from which the following pieces can reach the end of the span.
        let mut last = Positions::new(span.start, span.end);
        last.insert(span.end);
        let mut allowed = vec![last];
        for piece in pieces[1..].iter().rev() {
            let start = automaton(self.automata, piece, Direction::Backward)?;
            let restarts = Restarts::At(&allowed[allowed.len() - 1]);
            let starts = self.reachable(start, span.end, span.start, restarts)?;
            allowed.push(starts);
        }
        allowed.reverse();
        let first = self.ends(&pieces[0], span.clone(), can_fail, |at| allowed[0].contains(at))?;
        // For each piece that is being tried: its start and its untried ends.
        let mut path = vec![(span.start, first)];
        while let Some((begin, ends)) = path.last_mut() {
            let (begin, Some(end)) = (*begin, ends.pop()) else {
                path.pop();
                continue;
            };
            let next = path.len();
            if !self.divide(&pieces[next - 1], begin..end)? {
                continue;
            }
            let Some(piece) = pieces.get(next) else { return Ok(true) };
            let ends =
                self.ends(piece, end..span.end, can_fail, |at| allowed[next].contains(at))?;
            path.push((end, ends));
        }
        Ok(false)
    }

    /// Divides a span that is not empty into iterations. The last iteration sets the groups.
    fn divide_loop(
        &mut self,
        body: &Piece,
        count: Count,
        rest: &Piece,
        span: Range<usize>,
    ) -> Result<bool> {
        let start = automaton(self.automata, rest, Direction::Backward)?;
        let allowed = self.reachable(start, span.end, span.start, Restarts::Never)?;
        let (min, max) = (count.min as usize, count.max.map_or(usize::MAX, |max| max as usize));
        let can_fail = body.traits.has_backreferences || count != Count::ANY;
        let text = self.text;
        let ends_of = |search: &mut Search<'_>, begin: usize, iteration: usize| {
            // An iteration may be empty only if the minimum cannot be reached otherwise.
            let missing = min.saturating_sub(iteration);
            let may_be_empty = missing > 0 && text[begin..span.end].chars().nth(missing).is_none();
            search.ends(body, begin..span.end, can_fail, |end| {
                allowed.contains(end)
                    && (end > begin || may_be_empty)
                    && if end == span.end { iteration >= min } else { iteration < max }
            })
        };
        // Iterations do not depend on each other, so no state needs to be tried twice.
        let mut tried = HashSet::new();
        let mut path = vec![(span.start, ends_of(self, span.start, 1)?)];
        while let Some((begin, ends)) = path.last_mut() {
            let (begin, Some(end)) = (*begin, ends.pop()) else {
                path.pop();
                continue;
            };
            let iteration = path.len();
            let is_last = end == span.end;
            if (is_last || body.traits.has_backreferences) && !self.divide(body, begin..end)? {
                continue;
            }
            if is_last {
                return Ok(true);
            }
            let counted = if count.max.is_some() { iteration } else { iteration.min(min) };
            if !can_fail {
                path.clear();
            } else if !tried.insert((end, counted)) {
                continue;
            }
            path.push((end, ends_of(self, end, iteration + 1)?));
        }
        Ok(false)
    }
}
