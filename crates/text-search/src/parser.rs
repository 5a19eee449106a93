//! Splits text into the tokens of PostgreSQL's default parser.
//!
//! The parser is an automaton with backtracking. At a character such as `.`, it first tries the
//! longer readings (a host, a file name), and ends the token there if none of them succeeds.

use std::collections::VecDeque;

use icu_normalizer::properties::CanonicalCombiningClassMap;

use crate::{is_letter, is_space};

/// The type of a token. The discriminants are PostgreSQL's token IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    AsciiWord = 1,
    Word,
    NumWord,
    Email,
    Url,
    Host,
    Scientific,
    Version,
    NumPart,
    Part,
    AsciiPart,
    Blank,
    Tag,
    Protocol,
    NumCompound,
    AsciiCompound,
    Compound,
    UrlPath,
    File,
    Decimal,
    Signed,
    Unsigned,
    Entity,
}

/// The alias and the description of each token type, in the order of their IDs.
pub const KINDS: [(&str, &str); 23] = [
    ("asciiword", "Word, all ASCII"),
    ("word", "Word, all letters"),
    ("numword", "Word, letters and digits"),
    ("email", "Email address"),
    ("url", "URL"),
    ("host", "Host"),
    ("sfloat", "Scientific notation"),
    ("version", "Version number"),
    ("hword_numpart", "Hyphenated word part, letters and digits"),
    ("hword_part", "Hyphenated word part, all letters"),
    ("hword_asciipart", "Hyphenated word part, all ASCII"),
    ("blank", "Space symbols"),
    ("tag", "XML tag"),
    ("protocol", "Protocol head"),
    ("numhword", "Hyphenated word, letters and digits"),
    ("asciihword", "Hyphenated word, all ASCII"),
    ("hword", "Hyphenated word, all letters"),
    ("url_path", "URL path"),
    ("file", "File or path name"),
    ("float", "Decimal notation"),
    ("int", "Signed integer"),
    ("uint", "Unsigned integer"),
    ("entity", "XML entity"),
];

impl Kind {
    /// In the order of the IDs.
    pub(crate) const ALL: [Kind; KINDS.len()] = [
        Kind::AsciiWord,
        Kind::Word,
        Kind::NumWord,
        Kind::Email,
        Kind::Url,
        Kind::Host,
        Kind::Scientific,
        Kind::Version,
        Kind::NumPart,
        Kind::Part,
        Kind::AsciiPart,
        Kind::Blank,
        Kind::Tag,
        Kind::Protocol,
        Kind::NumCompound,
        Kind::AsciiCompound,
        Kind::Compound,
        Kind::UrlPath,
        Kind::File,
        Kind::Decimal,
        Kind::Signed,
        Kind::Unsigned,
        Kind::Entity,
    ];

    /// Returns true if the parts of such a token follow it as tokens of their own.
    pub fn has_parts(self) -> bool {
        matches!(self, Kind::Url | Kind::NumCompound | Kind::AsciiCompound | Kind::Compound)
    }
}

/// A token and its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token<'a> {
    pub kind: Kind,
    pub text: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Start,
    Blank,
    AsciiWord,
    Word,
    NumWord,
    Unsigned,
    Sign,
    Signed,
    UnsignedPoint,
    UnsignedDecimal,
    SignedPoint,
    SignedDecimal,
    SignedVersion,
    VersionPoint,
    Version,
    Exponent,
    ExponentSign,
    Scientific,
    DomainStart,
    DomainLetter,
    Domain,
    LabelStart,
    Label,
    PortStart,
    Port,
    UrlStart,
    Url,
    Email,
    Slash,
    Tilde,
    SlashDot,
    Dot,
    DotDot,
    File,
    FileDot,
    Colon,
    ColonSlash,
    Protocol,
    AsciiHyphen,
    AsciiCompound,
    Hyphen,
    Compound,
    NumHyphen,
    NumCompound,
    CompoundDigits,
    Parts,
    PartHyphen,
    AsciiPart,
    Part,
    NumPart,
    PartDigits,
}

/// What the automaton does after its tries at a character have failed.
#[derive(Clone, Copy)]
enum Step {
    /// Consumes the character.
    Go(State),
    /// Ends the token before the character.
    Accept(Kind),
    Fail,
}

fn is_mark(c: char) -> bool {
    !c.is_ascii()
        && (CanonicalCombiningClassMap::new().get_u8(c) != 0
            || matches!(c, '\u{200b}'..='\u{200f}' | '\u{fe00}'..='\u{fe0f}'))
}

fn is_url_char(c: char) -> bool {
    c.is_ascii_graphic() && !"\"<>\\^`{|}".contains(c)
}

/// Returns the states to try first at a character, and the step if they all fail. The end of the
/// text is NUL, which text cannot contain.
fn transition(state: State, c: char) -> (&'static [State], Step) {
    use State as S;
    use Step::{Accept, Fail, Go};
    let (is_ascii, is_digit) = (c.is_ascii_alphabetic(), c.is_ascii_digit());
    let is_alpha = is_ascii || !c.is_ascii() && is_letter(c);
    let (is_word, is_name) = (is_alpha || is_mark(c), is_ascii || is_digit || c == '_');
    let in_host: &[State] = match c {
        '.' => &[S::DomainStart],
        '-' | '_' => &[S::LabelStart],
        '@' => &[S::Email],
        _ => &[],
    };
    let step = match state {
        S::Start if is_ascii => Go(S::AsciiWord),
        S::Start if is_alpha => Go(S::Word),
        S::Start if is_digit => Go(S::Unsigned),
        S::Start => {
            let tries: &[State] = match c {
                '-' | '+' => &[S::Sign],
                '~' => &[S::Tilde],
                '/' => &[S::Slash],
                '.' => &[S::Dot],
                _ => &[],
            };
            return (tries, Go(S::Blank));
        }
        S::Blank if is_alpha || is_digit || "\0<-+&/".contains(c) => Accept(Kind::Blank),
        S::Blank => Go(state),

        S::AsciiWord if is_ascii => Go(state),
        S::AsciiWord if is_digit => return (&[S::Label], Go(S::NumWord)),
        S::AsciiWord | S::Word if is_word => Go(S::Word),
        S::AsciiWord => {
            let tries: &[State] = match c {
                '.' => &[S::DomainStart, S::FileDot],
                '-' => &[S::LabelStart, S::AsciiHyphen],
                ':' => &[S::Colon],
                '/' => &[S::Slash],
                _ => in_host,
            };
            return (tries, Accept(Kind::AsciiWord));
        }
        S::Word | S::NumWord if is_digit || is_word => Go(S::NumWord),
        S::Word => return (if c == '-' { &[S::Hyphen] } else { &[] }, Accept(Kind::Word)),
        S::NumWord => {
            let tries: &[State] = match c {
                '@' => &[S::Email],
                '/' => &[S::Slash],
                '.' => &[S::FileDot],
                '-' => &[S::NumHyphen],
                _ => &[],
            };
            return (tries, Accept(Kind::NumWord));
        }

        S::Unsigned
        | S::Signed
        | S::UnsignedDecimal
        | S::SignedDecimal
        | S::Version
        | S::Scientific
            if is_digit =>
        {
            Go(state)
        }
        S::Unsigned => {
            let tries: &[State] = match c {
                '.' => &[S::DomainStart, S::UnsignedPoint],
                'e' | 'E' => &[S::Exponent, S::Label],
                '/' => &[S::Slash],
                _ if is_ascii => &[S::Label],
                _ => in_host,
            };
            return (tries, if is_word { Go(S::NumWord) } else { Accept(Kind::Unsigned) });
        }
        S::Signed | S::UnsignedDecimal | S::SignedDecimal => {
            let tries: &[State] = match (c, state) {
                ('.', S::Signed) => &[S::SignedPoint],
                ('.', S::SignedDecimal) => &[S::SignedVersion],
                ('.', _) => &[S::VersionPoint],
                ('e' | 'E', _) => &[S::Exponent],
                _ => &[],
            };
            return (tries, Accept(if state == S::Signed { Kind::Signed } else { Kind::Decimal }));
        }
        S::Version => {
            return (if c == '.' { &[S::VersionPoint] } else { &[] }, Accept(Kind::Version));
        }
        S::Scientific => Accept(Kind::Scientific),
        S::Sign if is_digit => Go(S::Signed),
        S::UnsignedPoint if is_digit => Go(S::UnsignedDecimal),
        S::SignedPoint if is_digit => Go(S::SignedDecimal),
        S::SignedVersion if is_digit => Accept(Kind::Blank),
        S::VersionPoint if is_digit => Go(S::Version),
        S::Exponent | S::ExponentSign if is_digit => Go(S::Scientific),
        S::Exponent if c == '+' || c == '-' => Go(S::ExponentSign),

        S::DomainStart if is_ascii => Go(S::DomainLetter),
        S::DomainLetter | S::Domain if is_ascii => Go(S::Domain),
        S::DomainStart | S::DomainLetter | S::Domain | S::LabelStart | S::Label
            if is_ascii || is_digit =>
        {
            Go(S::Label)
        }
        S::DomainLetter | S::Label => return (in_host, Fail),
        S::PortStart | S::Port if is_digit => Go(S::Port),
        S::Domain | S::Port => {
            let tries: &[State] = match c {
                '/' => &[S::UrlStart],
                _ if state == S::Port => &[],
                ':' => &[S::PortStart],
                _ => in_host,
            };
            return (tries, Accept(Kind::Host));
        }
        S::UrlStart | S::Url if is_url_char(c) => Go(S::Url),
        S::Url => Accept(Kind::Url),

        S::Slash | S::Tilde | S::SlashDot | S::FileDot | S::File if is_name => Go(S::File),
        S::Slash if c == '.' => Go(S::SlashDot),
        S::Slash if c == '~' => Go(S::Tilde),
        S::Tilde | S::SlashDot | S::Dot if c == '/' => Go(S::Slash),
        S::SlashDot | S::Dot if c == '.' => Go(S::DotDot),
        S::DotDot if c == '/' => return (&[S::Slash], Accept(Kind::File)),
        S::DotDot if c == '\0' || is_space(c) => Accept(Kind::File),
        S::File if c == '-' => Go(state),
        S::File if c == '.' => return (&[S::FileDot], Accept(Kind::File)),
        S::File => return (if c == '/' { &[S::Slash] } else { &[] }, Accept(Kind::File)),
        S::Colon if c == '/' => Go(S::ColonSlash),
        S::ColonSlash if c == '/' => Go(S::Protocol),
        S::Protocol => Accept(Kind::Protocol),

        S::AsciiHyphen | S::AsciiCompound if is_ascii => Go(S::AsciiCompound),
        S::AsciiHyphen | S::Hyphen if is_alpha => Go(S::Compound),
        S::NumHyphen if is_alpha => Go(S::NumCompound),
        S::AsciiHyphen | S::Hyphen | S::NumHyphen | S::CompoundDigits if is_digit => {
            Go(S::CompoundDigits)
        }
        S::AsciiCompound | S::Compound if is_word => Go(S::Compound),
        S::AsciiCompound | S::Compound | S::NumCompound | S::CompoundDigits
            if is_digit || is_word =>
        {
            Go(S::NumCompound)
        }
        S::AsciiCompound => {
            return (if c == '-' { &[S::AsciiHyphen] } else { &[] }, Accept(Kind::AsciiCompound));
        }
        S::Compound => return (if c == '-' { &[S::Hyphen] } else { &[] }, Accept(Kind::Compound)),
        S::NumCompound => {
            return (if c == '-' { &[S::NumHyphen] } else { &[] }, Accept(Kind::NumCompound));
        }

        S::Parts | S::AsciiPart if is_ascii => Go(S::AsciiPart),
        S::Parts if is_alpha => Go(S::Part),
        S::Parts | S::PartDigits if is_digit => Go(S::PartDigits),
        S::Parts if c == '-' => Go(S::PartHyphen),
        S::PartHyphen if is_digit || is_word => Accept(Kind::Blank),
        S::AsciiPart | S::Part if is_word => Go(S::Part),
        S::AsciiPart | S::Part | S::NumPart | S::PartDigits if is_digit || is_word => {
            Go(S::NumPart)
        }
        S::AsciiPart => Accept(Kind::AsciiPart),
        S::Part => Accept(Kind::Part),
        S::NumPart => Accept(Kind::NumPart),
        _ => Fail,
    };
    (&[], step)
}

/// Returns the type and the length of the token at the start of a text. After an `@`, `is_host` is
/// set, and a host ends before its path.
fn scan(text: &str, first: State, is_host: bool) -> Option<(Kind, usize)> {
    // The states to resume, each with the number of its tries that have failed.
    let mut pending: Vec<(State, usize, usize)> = Vec::new();
    let (mut state, mut at, mut n_tried) = (first, 0, 0);
    loop {
        cortex_limits::poll_at(at);
        let c = text[at..].chars().next().unwrap_or('\0');
        let (tries, step) = match state {
            State::Email
                if !is_host
                    && let Some((Kind::Host, length)) = scan(&text[at..], State::Start, true) =>
            {
                return Some((Kind::Email, at + length));
            }
            State::UrlStart if is_host => (&[][..], Step::Fail),
            _ => transition(state, c),
        };
        (state, at, n_tried) = match (tries.get(n_tried), step) {
            (Some(tried), _) => {
                pending.push((state, at, n_tried + 1));
                (*tried, at + c.len_utf8(), 0)
            }
            (None, Step::Go(next)) if at < text.len() => (next, at + c.len_utf8(), 0),
            // The sign before a version number is not part of it.
            (None, Step::Accept(kind)) => {
                return Some((kind, if state == State::SignedVersion { 1 } else { at }));
            }
            (None, _) => pending.pop()?,
        };
    }
}

/// Returns the length of the XML entity at the start of a text.
fn entity_length(text: &str) -> Option<usize> {
    let name = text.strip_prefix('&')?;
    let (rest, is_part): (&str, fn(char) -> bool) = match name.as_bytes() {
        [b'#', b'x' | b'X', ..] => (&name[2..], |c| c.is_ascii_hexdigit()),
        [b'#', ..] => (&name[1..], |c| c.is_ascii_digit()),
        [b'a'..=b'z' | b'A'..=b'Z' | b':' | b'_', ..] => (name, is_xml_name),
        _ => return None,
    };
    let end = rest.trim_start_matches(is_part);
    (end.len() < rest.len() && end.starts_with(';')).then(|| text.len() - end.len() + 1)
}

fn is_xml_name(c: char) -> bool {
    is_letter(c) || c.is_ascii_digit() || ":_.-".contains(c)
}

/// Returns the length of the XML tag or comment at the start of a text.
fn tag_length(text: &str) -> Option<usize> {
    let inside = text.strip_prefix('<')?;
    let mut rest = match inside.as_bytes() {
        [b'!', b'-', b'-', ..] => return Some(inside[3..].find("-->")? + "<!---->".len()),
        [b'!', b'd' | b'D', ..] | [b'?', b'x', ..] => &inside[2..],
        [b'/', b'a'..=b'z' | b'A'..=b'Z', ..] | [b'a'..=b'z' | b'A'..=b'Z' | b':' | b'_', ..] => {
            let rest = inside[1..].trim_start_matches(is_xml_name);
            let rest = if rest.starts_with("/>") { &rest[1..] } else { rest };
            rest.starts_with(|c| c == '>' || is_space(c)).then_some(rest)?
        }
        _ => return None,
    }
    .chars();
    let mut quote = None;
    loop {
        match (rest.next()?, quote) {
            ('\\', Some(_)) => _ = rest.next()?,
            (c, Some(open)) => quote = (c != open).then_some(open),
            ('>', None) => return Some(text.len() - rest.as_str().len()),
            (c @ ('\'' | '"'), None) => quote = Some(c),
            (c, None) if c.is_ascii_alphanumeric() || "=-_#/:.&?%~".contains(c) || is_space(c) => {}
            _ => return None,
        }
    }
}

/// The tokens of a text.
pub struct Tokens<'a> {
    rest: &'a str,
    /// The host and the path of the URL that was returned last.
    queued: VecDeque<Token<'a>>,
    is_in_compound: bool,
    /// True inside the elements `script` and `style`, whose content is not text.
    is_ignored: bool,
}

/// Returns the tokens of a text.
pub fn tokens(text: &str) -> Tokens<'_> {
    Tokens { rest: text, queued: VecDeque::new(), is_in_compound: false, is_ignored: false }
}

impl Tokens<'_> {
    fn note_tag(&mut self) {
        let name = self.rest[1..].split(|c| c == '>' || is_space(c)).next().unwrap_or_default();
        let (bare, is_start) = name.strip_prefix('/').map_or((name, true), |it| (it, false));
        if bare.eq_ignore_ascii_case("script") || bare.eq_ignore_ascii_case("style") {
            self.is_ignored = is_start;
        }
    }

    fn first_token(&mut self) -> Option<(Kind, usize)> {
        let text = self.rest;
        if self.is_in_compound
            && let Some(part) = scan(text, State::Parts, false)
        {
            return Some(part);
        }
        self.is_in_compound = false;
        if let Some(length) = tag_length(text) {
            self.note_tag();
            return Some((Kind::Tag, length));
        }
        if self.is_ignored {
            let first = text.chars().next()?.len_utf8();
            return Some((
                Kind::Blank,
                text[first..].find('<').map_or(text.len(), |at| first + at),
            ));
        }
        entity_length(text)
            .map(|length| (Kind::Entity, length))
            .or_else(|| scan(text, State::Start, false))
    }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = Token<'a>;

    fn next(&mut self) -> Option<Token<'a>> {
        if let Some(token) = self.queued.pop_front() {
            return Some(token);
        }
        if self.rest.is_empty() {
            return None;
        }
        cortex_limits::poll();
        let (kind, length) = self.first_token().filter(|it| it.1 > 0)?;
        let (text, rest) = self.rest.split_at(length);
        if kind == Kind::Url {
            let (host, path) = text.split_at(text.find('/')?);
            self.queued.extend([
                Token { kind: Kind::Host, text: host },
                Token { kind: Kind::UrlPath, text: path },
            ]);
        } else if kind.has_parts() {
            self.is_in_compound = true;
            return Some(Token { kind, text });
        }
        self.rest = rest;
        Some(Token { kind, text })
    }
}
