//! A few tokens rewritten before sqlparser sees them.
//!
//! `UPDATE ONLY t`, `DELETE FROM ONLY t`, `FROM ONLY t` lose their ONLY: tables have no child tables, so it says what is true
//! anyway, and sqlparser takes it for the table's name. `OVERRIDING SYSTEM VALUE` and `OVERRIDING USER VALUE`, which it does not
//! know, are taken out and put back into its AST (`planner::bind::write::overriding`); so are targets of ON CONFLICT that are more
//! than columns (`conflict_target`), and what window frames leave out.

use sqlparser::{
    ast::{Insert, SetExpr, Statement},
    tokenizer::{Token, TokenWithSpan},
};

use crate::{
    dialect::is_word,
    marks::{Exclusion, PART_MARK, exclusion_mark},
    overriding::Overriding,
};

/// OVERRIDING as it stood in the text.
pub(super) struct Found {
    overriding: Overriding,
    /// The word itself, for errors.
    pub token: TokenWithSpan,
}

impl Found {
    /// Puts the clause into the statement's INSERT; `false` if there is none.
    pub(super) fn attach(&self, statement: &mut Statement) -> bool {
        // DEFAULT VALUES gives no value that could be overridden.
        let Some(insert) = insert_of(statement).filter(|insert| insert.source.is_some()) else {
            return false;
        };
        self.overriding.attach(insert);
        true
    }
}

/// The INSERT that a statement is, also behind WITH.
pub(super) fn insert_of(statement: &mut Statement) -> Option<&mut Insert> {
    match statement {
        Statement::Insert(insert) => Some(insert),
        Statement::Query(query) => match &mut *query.body {
            SetExpr::Insert(Statement::Insert(insert)) => Some(insert),
            _ => None,
        },
        _ => None,
    }
}

/// What ON CONFLICT names where that is more than columns: its tokens in parentheses, and those of its WHERE.
pub(super) struct ConflictTarget {
    pub keys: Vec<TokenWithSpan>,
    pub predicate: Option<Vec<TokenWithSpan>>,
}

/// Takes the target of ON CONFLICT out of an INSERT's tokens, if sqlparser does not know its like.
pub(super) fn take_conflict_target(tokens: &mut Vec<TokenWithSpan>) -> Option<ConflictTarget> {
    let before = tokens.windows(3).position(|three| {
        is_word(&three[0], "on")
            && is_word(&three[1], "conflict")
            && three[2].token == Token::LParen
    })?;
    let (start, mut depth) = (before + 2, 0_usize);
    let mut close = None;
    let end = tokens.iter().enumerate().skip(start).find_map(|(at, token)| {
        match token.token {
            Token::LParen => depth += 1,
            Token::RParen => {
                depth = depth.saturating_sub(1);
                close = close.or((depth == 0).then_some(at));
            }
            _ => {}
        }
        (depth == 0 && is_word(token, "do")).then_some(at)
    })?;
    let close = close?;
    let is_plain = |token: &TokenWithSpan| matches!(token.token, Token::Word(_) | Token::Comma);
    if close + 1 == end && tokens[start + 1..close].iter().all(is_plain) {
        return None;
    }
    if close + 1 < end && !is_word(&tokens[close + 1], "where") {
        return None;
    }
    let mut keys: Vec<TokenWithSpan> = tokens.drain(start..end).collect();
    let predicate = keys.split_off(close + 1 - start);
    let predicate = (!predicate.is_empty()).then(|| predicate.into_iter().skip(1).collect());
    Some(ConflictTarget { keys, predicate })
}

/// Takes OVERRIDING ... VALUE out of an INSERT's tokens.
pub(super) fn take_overriding(tokens: &mut Vec<TokenWithSpan>) -> Option<Found> {
    let at = tokens.windows(3).position(|three| {
        is_word(&three[0], "overriding")
            && (is_word(&three[1], "system") || is_word(&three[1], "user"))
            && is_word(&three[2], "value")
    })?;
    let overriding = match is_word(tokens.get(at + 1)?, "system") {
        true => Overriding::SystemValue,
        false => Overriding::UserValue,
    };
    let token = tokens.drain(at..at + 3).next()?;
    Some(Found { overriding, token })
}

/// Moves what window frames leave out to where sqlparser reads it and the binder finds it
/// (`frame_exclusion`).
pub(super) fn move_exclusions(tokens: &mut Vec<TokenWithSpan>) {
    let mut from = 0;
    while let Some((at, n_words, exclusion)) = find_exclusion(tokens, from) {
        from = at;
        let Some(open) = opening(tokens, at) else { continue };
        let span = tokens[at].span;
        tokens.drain(at..at + n_words);
        let Some(exclusion) = exclusion else { continue };
        let word = |word: &str| Token::make_keyword(word);
        let mark = Token::Placeholder(exclusion_mark(exclusion).to_owned());
        let is_partitioned = |at: usize| {
            tokens.get(at).is_some_and(|token| is_word(token, "partition"))
                && tokens.get(at + 1).is_some_and(|token| is_word(token, "by"))
        };
        // A window may begin with the name of another one.
        let (at, moved) = match [open + 1, open + 2].into_iter().find(|at| is_partitioned(*at)) {
            Some(at) => (at + 2, vec![mark, Token::Comma]),
            None => {
                let is_named = tokens.get(open + 1).is_some_and(begins_no_clause);
                let moved = vec![word("PARTITION"), word("BY"), mark];
                (open + 1 + usize::from(is_named), moved)
            }
        };
        from += moved.len();
        let moved = moved.into_iter().map(|token| TokenWithSpan::new(token, span));
        tokens.splice(at..at, moved);
    }
}

/// The place and the length of the next `EXCLUDE ...` that ends a window; NO OTHERS leaves nothing
/// out.
fn find_exclusion(
    tokens: &[TokenWithSpan],
    from: usize,
) -> Option<(usize, usize, Option<Exclusion>)> {
    (from..tokens.len()).filter(|at| is_word(&tokens[*at], "exclude")).find_map(|at| {
        let is = |place: usize, word| tokens.get(at + place).is_some_and(|it| is_word(it, word));
        let (n_words, exclusion) = if is(1, "current") && is(2, "row") {
            (3, Some(Exclusion::CurrentRow))
        } else if is(1, "group") {
            (2, Some(Exclusion::Group))
        } else if is(1, "ties") {
            (2, Some(Exclusion::Ties))
        } else if is(1, "no") && is(2, "others") {
            (3, None)
        } else {
            return None;
        };
        let ends = tokens.get(at + n_words).is_some_and(|next| next.token == Token::RParen);
        // What stands before is the frame's last word.
        let frames = ["row", "preceding", "following"];
        let follows = at > 0 && frames.iter().any(|word| is_word(&tokens[at - 1], word));
        (ends && follows).then_some((at, n_words, exclusion))
    })
}

/// The parenthesis that is open at a place.
fn opening(tokens: &[TokenWithSpan], at: usize) -> Option<usize> {
    let mut closed = 0_usize;
    (0..at).rev().find(|place| match tokens[*place].token {
        Token::RParen => {
            closed += 1;
            false
        }
        Token::LParen if closed == 0 => true,
        Token::LParen => {
            closed -= 1;
            false
        }
        _ => false,
    })
}

fn begins_no_clause(token: &TokenWithSpan) -> bool {
    let clauses = ["order", "rows", "range", "groups"];
    matches!(token.token, Token::Word(_)) && !clauses.iter().any(|word| is_word(token, word))
}

/// `FETCH FIRST (n + 1) ROWS ONLY` says the same as `LIMIT (n + 1)`; sqlparser reads a number
/// alone. WITH TIES keeps its FETCH, and a single value loses its parentheses.
pub(super) fn fetch_as_limit(tokens: &mut Vec<TokenWithSpan>) {
    let begins = |three: &[TokenWithSpan]| {
        is_word(&three[0], "fetch")
            && (is_word(&three[1], "first") || is_word(&three[1], "next"))
            && three[2].token == Token::LParen
    };
    let mut from = 0;
    while let Some(at) = tokens[from..].windows(3).position(begins).map(|at| from + at) {
        from = at + 1;
        let mut depth = 0_usize;
        let close = tokens.iter().enumerate().skip(at + 2).find_map(|(place, token)| {
            match token.token {
                Token::LParen => depth += 1,
                Token::RParen => depth = depth.saturating_sub(1),
                _ => {}
            }
            (depth == 0).then_some(place)
        });
        let Some(close) = close else { return };
        let is = |place: usize, word| tokens.get(place).is_some_and(|it| is_word(it, word));
        if (is(close + 1, "row") || is(close + 1, "rows")) && is(close + 2, "only") {
            tokens.drain(close + 1..close + 3);
            let limit = TokenWithSpan::new(Token::make_keyword("LIMIT"), tokens[at].span);
            tokens.splice(at..at + 2, [limit]);
        } else if close == at + 4 {
            tokens.remove(close);
            tokens.remove(at + 2);
        }
    }
}

/// Rows have two kinds of locks, and sqlparser knows no others: `FOR NO KEY UPDATE` takes that of FOR
/// UPDATE, `FOR KEY SHARE` that of FOR SHARE. `OF a, b` becomes a clause for each table.
pub(super) fn lock_clauses(tokens: &mut Vec<TokenWithSpan>) {
    let mut at = 0;
    while let Some(found) = tokens.get(at..).and_then(|rest| rest.iter().position(is_for)) {
        at += found + 1;
        let is = |place: usize, word| tokens.get(at + place).is_some_and(|it| is_word(it, word));
        let n_dropped = match () {
            () if is(0, "no") && is(1, "key") && is(2, "update") => 2,
            () if is(0, "key") && is(1, "share") => 1,
            () if is(0, "update") || is(0, "share") => 0,
            () => continue,
        };
        tokens.drain(at..at + n_dropped);
        if tokens.get(at + 1).is_some_and(|token| is_word(token, "of")) {
            at = clause_for_each(tokens, at);
        }
    }
}

/// `FOR UPDATE SKIP LOCKED LIMIT 1`: sqlparser wants the counts in front of the locks.
pub(super) fn locks_last(tokens: &mut [TokenWithSpan]) {
    let mut at = 0;
    let begins = |two: &[TokenWithSpan]| {
        is_for(&two[0]) && (is_word(&two[1], "update") || is_word(&two[1], "share"))
    };
    while let Some(found) = tokens[at..].windows(2).position(begins) {
        let rest = &mut tokens[at + found..];
        let mut depth = 0;
        let ends = |token: &TokenWithSpan| {
            depth +=
                i32::from(token.token == Token::LParen) - i32::from(token.token == Token::RParen);
            depth < 0 || depth == 0 && (is_word(token, "on") || is_word(token, "returning"))
        };
        let end = rest.iter().position(ends).unwrap_or(rest.len());
        let counts = |token: &TokenWithSpan| {
            ["limit", "offset", "fetch"].iter().any(|it| is_word(token, it))
        };
        if let Some(n_locks) = rest[..end].iter().position(counts) {
            rest[..end].rotate_left(n_locks);
        }
        at += found + end;
    }
}

fn is_for(token: &TokenWithSpan) -> bool {
    is_word(token, "for")
}

/// Writes the clause whose strength stands at a place once for each table behind OF; where it ends.
fn clause_for_each(tokens: &mut Vec<TokenWithSpan>, strength: usize) -> usize {
    let names = strength + 2;
    let ends = ["for", "nowait", "skip", "limit", "offset", "fetch"];
    let is_of_list = |token: &TokenWithSpan| match token.token {
        Token::Comma | Token::Period => true,
        Token::Word(_) => !ends.iter().any(|word| is_word(token, word)),
        _ => false,
    };
    let n_names = tokens[names..].iter().take_while(|token| is_of_list(token)).count();
    let mut end = names + n_names;
    let is = |place: usize, word| tokens.get(place).is_some_and(|it| is_word(it, word));
    end += match () {
        () if is(end, "nowait") => 1,
        () if is(end, "skip") && is(end + 1, "locked") => 2,
        () => 0,
    };
    let begin = tokens[strength - 1..names].to_vec();
    let wait = tokens[names + n_names..end].to_vec();
    let mut clauses = Vec::new();
    for name in tokens[names..names + n_names].split(|token| token.token == Token::Comma) {
        clauses.extend(begin.iter().chain(name).chain(&wait).cloned());
    }
    let n_tokens = clauses.len();
    tokens.splice(strength - 1..end, clauses);
    strength - 1 + n_tokens
}

/// Places of the tokens that stand in no parentheses or brackets.
fn outermost(tokens: &[TokenWithSpan]) -> impl Iterator<Item = usize> {
    let mut depth = 0_usize;
    (0..tokens.len()).filter(move |at| {
        match tokens[*at].token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth == 0
    })
}

/// Whether a word stands at a place, and not as the name of a column.
fn is_keyword(tokens: &[TokenWithSpan], at: usize, word: &str) -> bool {
    let names = |before: &TokenWithSpan| before.token == Token::Period || is_word(before, "as");
    is_word(&tokens[at], word) && !tokens[..at].last().is_some_and(names)
}

/// `SET a[2] = 5` becomes `SET a = MARK a[2] = 5` (`planner::bind::write::parts`).
pub(super) fn mark_parts(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    if !tokens.iter().any(|token| token.token == Token::LBracket) {
        return tokens;
    }
    let is = |at: usize, word| is_keyword(&tokens, at, word);
    let list =
        outermost(&tokens).skip_while(|at| !is(*at, "update")).skip_while(|at| !is(*at, "set"));
    // Nothing in FROM and WHERE looks like a target behind a comma.
    let list = list.take_while(|at| !is(*at, "returning")).enumerate();
    let targets =
        list.filter(|(n, at)| *n == 0 || tokens[*at].token == Token::Comma).map(|(_, at)| at + 1);
    let has_subscript =
        |at: &usize| tokens.get(at + 1).is_some_and(|it| it.token == Token::LBracket);
    let mut parts = targets.filter(has_subscript).collect::<Vec<_>>().into_iter().peekable();
    let mut marked = Vec::with_capacity(tokens.len());
    for (at, token) in tokens.into_iter().enumerate() {
        if parts.next_if_eq(&at).is_some() {
            let front = [token.token.clone(), Token::Eq, Token::Placeholder(PART_MARK.to_owned())];
            marked.extend(front.map(|it| TokenWithSpan::new(it, token.span)));
        }
        marked.push(token);
    }
    marked
}

/// `SELECT ... INTO [TEMPORARY] [TABLE] t ...` as the CREATE TABLE AS that says the same.
pub(super) fn select_into(tokens: &[TokenWithSpan]) -> Option<Vec<TokenWithSpan>> {
    let is = |at: usize, word| at < tokens.len() && is_keyword(tokens, at, word);
    if !is(0, "select") && !is(0, "with") {
        return None;
    }
    let into = outermost(tokens).skip_while(|at| !is(*at, "select")).find(|at| is(*at, "into"))?;
    let is_kind = |at: &usize| {
        ["local", "global", "temp", "temporary", "unlogged"].iter().any(|it| is(*at, it))
    };
    let kinds = into + 1..(into + 1..).find(|at| !is_kind(at) || is(at + 1, "from"))?;
    let name = kinds.end + usize::from(is(kinds.end, "table"));
    let has_schema = tokens.get(name + 1).is_some_and(|it| it.token == Token::Period);
    let end = name + if has_schema { 3 } else { 1 };
    let word = |word| [TokenWithSpan::new(Token::make_keyword(word), tokens[into].span)];
    let head =
        [&word("CREATE"), &tokens[kinds], &word("TABLE"), tokens.get(name..end)?, &word("AS")]
            .concat();
    Some([&head, &tokens[..into], &tokens[end..]].concat())
}

/// Applies the rewrites of queries and expressions. Every entry point calls this function.
pub(super) fn rewrite(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut tokens = without_only(tokens);
    move_exclusions(&mut tokens);
    fetch_as_limit(&mut tokens);
    lock_clauses(&mut tokens);
    locks_last(&mut tokens);
    tokens
}

fn without_only(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut rewritten: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    let mut tokens =
        tokens.into_iter().filter(|token| !matches!(token.token, Token::Whitespace(_))).peekable();
    while let Some(token) = tokens.next() {
        let names_a_table = ["update", "from", "join"]
            .iter()
            .any(|word| rewritten.last().is_some_and(|before| is_word(before, word)));
        let before_a_name = tokens.peek().is_some_and(|next| matches!(next.token, Token::Word(_)));
        if !(is_word(&token, "only") && names_a_table && before_a_name) {
            rewritten.push(token);
        }
    }
    rewritten
}
