//! `ts_headline`: an excerpt of a text in which the matches of a query are marked.

use std::ops::Range;

use crate::{
    Error, Result,
    config::LEXEME_BYTES_MAX,
    defined::Configuration,
    is_space,
    matching::{Occurrence, Span},
    parser::{Kind, Token, tokens},
    query::{Query, Term},
    vector::POSITION_MAX,
};

const OPTION_BYTES_MAX: usize = 32_767;

/// The options of `ts_headline`.
#[derive(Clone, Debug)]
pub struct Options {
    start: String,
    stop: String,
    delimiter: String,
    max_words: usize,
    min_words: usize,
    /// An excerpt does not begin or end with a word of at most this many bytes.
    short_word: usize,
    max_fragments: usize,
    highlights_all: bool,
}

/// Reads the name or value at the start of `rest`, which may be quoted.
fn option_word(rest: &mut &str, is_end: fn(char) -> bool) -> Option<String> {
    let Some(quote) = rest.chars().next().filter(|it| "'\"".contains(*it)) else {
        let word;
        (word, *rest) =
            rest.split_at(rest.find(|c| is_space(c) || is_end(c)).unwrap_or(rest.len()));
        return Some(word.to_owned());
    };
    let mut parts = Vec::new();
    while let Some(inside) = rest.strip_prefix(quote) {
        let (part, after) = inside.split_once(quote)?;
        parts.push(part);
        *rest = after;
    }
    Some(parts.join(&quote.to_string()))
}

impl Options {
    /// Reads a list such as `MaxWords=20, StartSel="<em>"`.
    pub fn parse(text: &str) -> Result<Options> {
        let invalid = |message: &str| Error::InvalidParameter(message.to_owned());
        let malformed = || Error::Syntax(format!("invalid parameter list format: \"{text}\""));
        let mut options = Options {
            start: "<b>".into(),
            stop: "</b>".into(),
            delimiter: " ... ".into(),
            max_words: 35,
            min_words: 15,
            short_word: 3,
            max_fragments: 0,
            highlights_all: false,
        };
        let is_separator = |c| c == ',' || is_space(c);
        let mut rest = text.trim_start_matches(is_separator);
        while !rest.is_empty() {
            let name = option_word(&mut rest, |c| c == '=').ok_or_else(malformed)?;
            rest = rest.trim_start().strip_prefix('=').ok_or_else(malformed)?.trim_start();
            let value = option_word(&mut rest, |c| c == ',').ok_or_else(malformed)?;
            if value.len() > OPTION_BYTES_MAX {
                return Err(invalid(&format!("value for \"{name}\" is too long")));
            }
            let number = || {
                value.parse::<u32>().map(|it| it as usize).map_err(|_| {
                    invalid(&format!("{name} must be an integer that is not negative"))
                })
            };
            match name.to_ascii_lowercase().as_str() {
                "maxwords" => options.max_words = number()?,
                "minwords" => options.min_words = number()?,
                "shortword" => options.short_word = number()?,
                "maxfragments" => options.max_fragments = number()?,
                "startsel" => options.start = value,
                "stopsel" => options.stop = value,
                "fragmentdelimiter" => options.delimiter = value,
                "highlightall" => {
                    options.highlights_all =
                        ["1", "on", "true", "t", "y", "yes"].contains(&&*value.to_ascii_lowercase())
                }
                _ => return Err(invalid(&format!("unrecognized headline parameter: \"{name}\""))),
            }
            rest = rest.trim_start_matches(is_separator);
        }
        match options {
            Options { highlights_all: true, .. } => Ok(options),
            _ if options.min_words >= options.max_words => {
                Err(invalid("MinWords should be less than MaxWords"))
            }
            Options { min_words: 0, .. } => Err(invalid("MinWords should be positive")),
            _ => Ok(options),
        }
    }
}

#[derive(Clone, Copy)]
struct Word<'a> {
    token: Token<'a>,
    position: usize,
    /// The term that the word matches. A word is repeated for each further term.
    term: Option<&'a Term>,
    is_repeated: bool,
    is_shown: bool,
}

impl Occurrence for Word<'_> {
    fn position(&self) -> usize {
        self.position
    }

    fn is_of(&self, term: &Term) -> bool {
        self.term.is_some_and(|it| std::ptr::eq(it, term))
    }
}

struct Excerpt<'a> {
    words: Vec<Word<'a>>,
    query: &'a Query,
    options: &'a Options,
}

/// A candidate for a fragment, from one match to another.
struct Fragment {
    first: usize,
    last: usize,
    n_words: usize,
    n_matches: usize,
}

impl Excerpt<'_> {
    /// Returns 1 if the token counts as a word, and otherwise 0.
    fn length(&self, at: usize) -> usize {
        let kind = self.words[at].token.kind;
        usize::from(!matches!(kind, Kind::Blank | Kind::Tag) && !kind.has_parts())
    }

    fn is_match(&self, at: usize) -> bool {
        self.words[at].term.is_some() && !self.words[at].is_repeated
    }

    fn count_matches(&self, range: Range<usize>) -> usize {
        range.filter(|at| self.is_match(*at)).count()
    }

    fn is_poor_end(&self, at: usize) -> bool {
        use Kind::{Decimal, Entity, Protocol, Scientific, Signed, Unsigned, Version};
        let Token { kind, text } = self.words[at].token;
        let is_number =
            matches!(kind, Scientific | Version | Decimal | Signed | Unsigned | Protocol | Entity);
        (self.length(at) == 0 || is_number || text.len() <= self.options.short_word)
            && !self.is_match(at)
    }

    /// Returns, for each matching word, the shortest run from it that matches the query.
    fn covers(&self) -> Vec<(usize, usize)> {
        let longest = (self.options.max_words * 10)
            .max(100)
            .saturating_mul(self.options.max_fragments.max(1));
        let hits: Vec<usize> =
            (0..self.words.len()).filter(|at| self.words[*at].term.is_some()).collect();
        let cover = |(index, first): (usize, &usize)| {
            let mut ends = hits[index..]
                .iter()
                .take_while(|last| *last - first < longest)
                .inspect(|_| cortex_limits::poll());
            Some((
                *first,
                *ends.find(|last| self.query.matches(&Span(&self.words[*first..=**last])))?,
            ))
        };
        hits.iter().enumerate().filter_map(cover).collect()
    }

    /// Returns the end of the first `n` words of a range, and their number.
    fn take_words(&self, range: Range<usize>, n: usize) -> (usize, usize) {
        let (mut end, mut n_words) = (range.start, 0);
        while end < range.end && n_words < n {
            n_words += self.length(end);
            end += 1;
        }
        (end, n_words)
    }

    /// Stretches or shortens a cover to the wanted number of words.
    fn around(&self, (first, last): (usize, usize)) -> (usize, usize) {
        let Options { min_words, max_words, .. } = *self.options;
        let (end, mut n_words) = self.take_words(first..last + 1, max_words);
        let (mut start, mut stop) = (first, end - 1);
        if n_words >= max_words {
            let mut at = end.min(last);
            while n_words > min_words && at > first && self.is_poor_end(at) {
                n_words -= self.length(at);
                at -= 1;
                stop = at;
            }
            return (start, stop);
        }
        let is_enough =
            |at, n_words| n_words >= max_words || n_words >= min_words && !self.is_poor_end(at);
        while !is_enough(stop, n_words) && stop + 1 < self.words.len() {
            stop += 1;
            n_words += self.length(stop);
        }
        let is_short = n_words < min_words;
        while is_short && start > 0 {
            start -= 1;
            n_words += self.length(start);
            if is_enough(start, n_words) {
                break;
            }
        }
        (start, stop)
    }

    fn show(&mut self, range: Range<usize>) {
        self.words[range].iter_mut().for_each(|it| it.is_shown = true);
    }

    fn show_best_cover(&mut self) {
        let scored = self.covers().into_iter().rev().map(|(first, last)| {
            let (start, stop) = self.around((first, last));
            (
                (stop >= last, self.count_matches(start..stop + 1), !self.is_poor_end(stop)),
                start..stop + 1,
            )
        });
        if let Some((_, range)) = scored.max_by_key(|it| it.0) {
            self.show(range);
        }
    }

    /// Splits the covers into pieces of at most `max_words` words.
    fn fragments(&self) -> Vec<Fragment> {
        let mut fragments = Vec::new();
        for (mut first, end) in self.covers() {
            while first <= end {
                first = (first..=end).find(|at| self.is_match(*at)).unwrap_or(end);
                let (taken, mut n_words) =
                    self.take_words(first..end + 1, self.options.max_words.max(1));
                let mut last = taken.min(end);
                while taken < end && last > first && !self.is_match(last) {
                    n_words = n_words.saturating_sub(self.length(last));
                    last -= 1;
                }
                fragments.push(Fragment {
                    first,
                    last,
                    n_words,
                    n_matches: self.count_matches(first..taken),
                });
                first = last + 1;
            }
        }
        fragments
    }

    /// Adds words on both sides of a fragment, up to `max_words` and the fragments already shown.
    fn stretched(&self, Fragment { first, last, mut n_words, .. }: Fragment) -> (usize, usize) {
        let (max_words, mut start, mut stop) = (self.options.max_words, first, last);
        let half = n_words + max_words.saturating_sub(n_words) / 2;
        while start > 0 && n_words < half && !self.words[start - 1].is_shown {
            start -= 1;
            n_words += self.length(start);
        }
        while start < first && self.is_poor_end(start) {
            n_words -= self.length(start);
            start += 1;
        }
        while n_words < max_words && self.words.get(stop + 1).is_some_and(|it| !it.is_shown) {
            stop += 1;
            n_words += self.length(stop);
        }
        while stop > last && self.is_poor_end(stop) {
            stop -= 1;
        }
        (start, stop)
    }

    fn show_fragments(&mut self) {
        let mut fragments = self.fragments();
        for _ in 0..self.options.max_fragments {
            cortex_limits::poll();
            let best = (0..fragments.len()).min_by_key(|at| {
                (std::cmp::Reverse(fragments[*at].n_matches), fragments[*at].n_words)
            });
            let Some(best) = best else { break };
            let (start, stop) = self.stretched(fragments.remove(best));
            self.show(start..stop + 1);
            fragments.retain(|it| it.last < start || it.first > stop);
        }
    }

    fn text(&self) -> String {
        let (options, mut text) = (self.options, String::new());
        let words: Vec<&Word<'_>> = self.words.iter().filter(|it| !it.is_repeated).collect();
        let runs = words.chunk_by(|left, right| left.is_shown == right.is_shown);
        for (index, run) in runs.filter(|it| it[0].is_shown).enumerate() {
            text += if index == 0 { "" } else { &options.delimiter };
            for Word { token, term, .. } in run.iter().filter(|it| !it.token.kind.has_parts()) {
                cortex_limits::poll();
                match term {
                    Some(_) => text.extend([&options.start, token.text, &options.stop]),
                    None if token.kind == Kind::Tag && !options.highlights_all => text.push(' '),
                    None => text += token.text,
                }
            }
        }
        text
    }
}

/// Returns the headline of a text.
pub fn headline<'d>(
    config: impl Into<Configuration<'d>>,
    text: &str,
    query: &Query,
    options: &Options,
) -> String {
    let config = config.into();
    let (terms, mut words, mut position) =
        (query.0.as_ref().map(|it| it.terms()).unwrap_or_default(), Vec::new(), 0);
    for token in tokens(text).filter(|it| it.text.len() <= LEXEME_BYTES_MAX) {
        let lexeme = config.word_of(token).inspect(|_| position += 1).flatten();
        let mut matching =
            terms.iter().copied().filter(|term| lexeme.as_ref().is_some_and(|it| term.matches(it)));
        let word = Word {
            token,
            position: position.min(POSITION_MAX.into()),
            term: matching.next(),
            is_repeated: false,
            is_shown: false,
        };
        words.push(word);
        words.extend(matching.map(|term| Word { term: Some(term), is_repeated: true, ..word }));
    }
    let (all, mut excerpt) = (0..words.len(), Excerpt { words, query, options });
    match options.max_fragments {
        0 if options.highlights_all => excerpt.show(all.clone()),
        0 => excerpt.show_best_cover(),
        _ => excerpt.show_fragments(),
    }
    if !excerpt.words.iter().any(|it| it.is_shown) {
        excerpt.show(0..excerpt.take_words(all, options.min_words).0);
    }
    excerpt.text()
}
