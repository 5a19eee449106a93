//! Divides lines into statements and backslash commands.
//!
//! The rules are those of the server (`cortexql::split`), and a test compares the two. This scanner
//! resumes at each line, so a statement of many lines takes linear time.

use cortexql::{AtomicBody, Language, language_of};

/// The words that select the language are within this many bytes of a statement's start.
const HEAD_BYTES_MAX: usize = 4096;

#[derive(Debug, PartialEq)]
pub(crate) enum Item {
    Statement(Statement),
    /// The rest of a line after a backslash.
    Command(String),
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Statement {
    pub text: String,
    /// The number of the first line.
    pub line: usize,
    /// True for `COPY ... FROM STDIN`, whose data follows in a script.
    pub has_data: bool,
}

impl Statement {
    pub fn new(text: String) -> Statement {
        Statement { text, ..Statement::default() }
    }
}

/// The construct that is open at the end of the scanned text.
#[derive(Default, PartialEq)]
enum Open {
    #[default]
    Nothing,
    Quote {
        quote: u8,
        has_escapes: bool,
    },
    /// A dollar-quoted string, with its delimiter.
    Dollar(String),
    Comment {
        depth: usize,
    },
}

#[derive(Default)]
pub(crate) struct Splitter {
    /// The unfinished statement, without the whitespace and line comments before it.
    statement: Statement,
    /// The offset of the statement's first token, which can follow block comments.
    first_token: Option<usize>,
    is_cortexql: bool,
    open: Open,
    body: AtomicBody,
    is_copy: bool,
    follows_from: bool,
}

fn is_word_part(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Returns `$tag$` if the text begins with it.
fn dollar_delimiter(text: &str) -> Option<&str> {
    let end = 1 + text[1..].find(|it| !is_word_part(it))?;
    let is_tag = text[end..].starts_with('$') && !text[1..].starts_with(char::is_numeric);
    is_tag.then(|| &text[..=end])
}

impl Splitter {
    /// Scans a line with its line break, and returns the items that end in it.
    pub fn push(&mut self, mut rest: &str, line: usize) -> Vec<Item> {
        let mut items = Vec::new();
        self.detect_language(rest);
        while let Some(first) = rest.chars().next() {
            let length = if self.open != Open::Nothing {
                self.scan_open(rest)
            } else if first == '\\' {
                items.push(Item::Command(rest[1..].trim_end().to_owned()));
                if !self.statement.text.is_empty() {
                    self.statement.text.push('\n');
                }
                break;
            } else if first == ';' && self.body.ends_statement() {
                items.extend(self.take().map(Item::Statement));
                rest = &rest[1..];
                continue;
            } else if let Some(length) = self.blank_length(rest, first) {
                if self.statement.text.is_empty() {
                    rest = &rest[length..];
                    continue;
                }
                if let Some(comment) = rest[..length].strip_suffix('\r').filter(|it| !it.is_empty())
                {
                    // A line feed ends the comment in both languages.
                    self.statement.text.extend([comment, "\n"]);
                    rest = &rest[length..];
                    continue;
                }
                length
            } else {
                if self.statement.text.is_empty() {
                    self.statement.line = line;
                }
                self.scan_token(rest, first)
            };
            self.statement.text += &rest[..length];
            rest = &rest[length..];
        }
        items
    }

    /// Removes the unfinished statement. Returns `None` if it consists of closed comments.
    pub fn take(&mut self) -> Option<Statement> {
        let is_statement = !self.is_empty();
        let mut statement = std::mem::take(self).statement;
        statement.text.truncate(statement.text.trim_end().len());
        is_statement.then_some(statement)
    }

    pub fn is_empty(&self) -> bool {
        self.first_token.is_none() && self.open == Open::Nothing
    }

    /// Returns the unfinished statement.
    pub fn text(&self) -> &str {
        &self.statement.text
    }

    /// Returns the character by which psql's prompt shows the open construct.
    pub fn prompt_mark(&self) -> char {
        match self.open {
            Open::Nothing if self.is_empty() => '=',
            Open::Nothing => '-',
            Open::Quote { quote, .. } => quote.into(),
            Open::Dollar(_) => '$',
            Open::Comment { .. } => '*',
        }
    }

    /// Runs for each of the first lines, because `DELETE` can have its `FROM` in the next line.
    fn detect_language(&mut self, rest: &str) {
        let Some(start) = self.first_token else { return };
        let head = &self.statement.text[start..];
        if head.len() < HEAD_BYTES_MAX {
            let rest = &rest[..rest.floor_char_boundary(HEAD_BYTES_MAX)];
            self.is_cortexql = language_of(&[head, rest].concat()) == Language::CortexQl;
        }
    }

    /// Returns the length of the whitespace character or line comment that begins the text.
    fn blank_length(&self, rest: &str, first: char) -> Option<usize> {
        // `#` is an operator in SQL, but no statement begins with it.
        let has_hash_comments = self.is_cortexql || self.first_token.is_none();
        if rest.starts_with("--") || first == '#' && has_hash_comments {
            // As in PostgreSQL, a carriage return alone also ends the comment.
            let end = rest.find('\r').filter(|at| !rest[*at..].starts_with("\r\n"));
            return Some(end.map_or(rest.len(), |at| at + 1));
        }
        // Concatenated files have a byte order mark between their statements.
        let is_mark = first == '\u{feff}' && self.statement.text.is_empty();
        (first.is_whitespace() || is_mark).then(|| first.len_utf8())
    }

    /// Returns the length of a word, a symbol or an opening delimiter.
    fn scan_token(&mut self, rest: &str, first: char) -> usize {
        if rest.starts_with("/*") {
            self.open = Open::Comment { depth: 1 };
            return 2;
        }
        if self.first_token.is_none() {
            self.first_token = Some(self.statement.text.len());
            self.detect_language(rest);
        }
        let (open, length) = match first {
            '\'' => (Open::Quote { quote: b'\'', has_escapes: false }, 1),
            '"' => (Open::Quote { quote: b'"', has_escapes: self.is_cortexql }, 1),
            _ if self.is_cortexql => return first.len_utf8(),
            'E' | 'e' if rest[1..].starts_with('\'') => {
                (Open::Quote { quote: b'\'', has_escapes: true }, 2)
            }
            '$' => match dollar_delimiter(rest) {
                Some(delimiter) => (Open::Dollar(delimiter.to_owned()), delimiter.len()),
                None => return 1,
            },
            _ if is_word_part(first) => return self.scan_word(rest),
            _ => return first.len_utf8(),
        };
        self.open = open;
        length
    }

    /// Scans a whole word, because an `e` or `$` inside it opens no quote.
    fn scan_word(&mut self, rest: &str) -> usize {
        let word = &rest[..rest.find(|it| !is_word_part(it) && it != '$').unwrap_or(rest.len())];
        if word.starts_with(|it: char| it.is_ascii_alphabetic()) {
            self.body.read(word);
        }
        let is = |keyword: &str| word.eq_ignore_ascii_case(keyword);
        self.is_copy |= is("copy") && self.first_token == Some(self.statement.text.len());
        self.statement.has_data |= self.is_copy && self.follows_from && is("stdin");
        self.follows_from = is("from");
        word.len()
    }

    /// Returns the length up to the end of the open construct, or of the line.
    fn scan_open(&mut self, rest: &str) -> usize {
        let end = match &mut self.open {
            Open::Nothing => Some(0),
            Open::Quote { quote, has_escapes } => quote_end(rest.as_bytes(), *quote, *has_escapes),
            Open::Dollar(delimiter) => rest.find(&**delimiter).map(|at| at + delimiter.len()),
            Open::Comment { depth } => comment_end(rest.as_bytes(), depth),
        };
        if end.is_some() {
            self.open = Open::Nothing;
        }
        end.unwrap_or(rest.len())
    }
}

fn quote_end(bytes: &[u8], quote: u8, has_escapes: bool) -> Option<usize> {
    let mut position = 0;
    loop {
        position += match *bytes.get(position)? {
            b'\\' if has_escapes => 2,
            byte if byte != quote => 1,
            _ if bytes.get(position + 1) == Some(&quote) => 2,
            _ => return Some(position + 1),
        };
    }
}

fn comment_end(bytes: &[u8], depth: &mut usize) -> Option<usize> {
    let mut position = 0;
    while *depth > 0 {
        match bytes.get(position..position + 2)? {
            b"/*" => (*depth, position) = (*depth + 1, position + 2),
            b"*/" => (*depth, position) = (*depth - 1, position + 2),
            _ => position += 1,
        }
    }
    Some(position)
}

#[cfg(test)]
mod tests {
    use cortexql::Preference;

    use super::*;

    fn items(script: &str) -> Vec<Item> {
        let mut splitter = Splitter::default();
        let lines = script.split_inclusive('\n').zip(1..);
        let mut items: Vec<_> = lines.flat_map(|(line, n)| splitter.push(line, n)).collect();
        items.extend(splitter.take().map(Item::Statement));
        items
    }

    fn texts(script: &str) -> Vec<String> {
        let text = |item| match item {
            Item::Statement(statement) => statement.text,
            Item::Command(command) => format!("\\{command}"),
        };
        items(script).into_iter().map(text).collect()
    }

    const STATEMENTS: [&str; 20] = [
        "SELECT ';', 'it''s; \\'",
        "SELECT E'\\'; x''\\'; \\\\', e'\\é'",
        "SELECT te'\\'",
        "SELECT \"a;\"\"\\\"",
        "SELECT $$; '$$, $é$; $$; $é$",
        "SELECT $1, a$b$, $2$",
        "SELECT /* ; /* ' */ ; */ 1",
        "SELECT 1 # 2",
        "SELECT 1 --;'\n+ 2",
        "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; SELECT 2; END",
        "BEGIN",
        "END",
        "GET \"a\\\";\"",
        "GET 'a\\'",
        "PUT 'a' {\"b\": \";\\\"$$\"} #;'\nTTL 1s",
        "DELETE \"a\\\";\"",
        "DELETE FROM \"a\\\"",
        "CREATE INDEX ON \"u\" JSON(\"$.a\\\";\")",
        "EXPLAIN ANALYZE GET \"\\\";\"",
        "EXPLAIN SELECT \"\\\"",
    ];

    #[test]
    fn statements_end_where_the_server_ends_them() {
        for (a, b) in STATEMENTS.iter().flat_map(|a| STATEMENTS.map(|b| (a, b))) {
            for space in [" ", "\n", "\r\n"] {
                let expected = [a.replace(' ', space), b.replace(' ', space)];
                let script = format!("# a;'\n{};; -- b;'\n{}", expected[0], expected[1]);
                assert_eq!(texts(&script), expected);
                let pieces = cortexql::split(&script, Preference::Auto).expect("few statements");
                assert_eq!(Vec::from_iter(pieces.iter().map(|it| it.span.of(&script))), expected);
            }
        }
    }

    #[test]
    fn comments_alone_are_no_statement_unless_unclosed() {
        assert_eq!(texts("/* a */; /* b */ GET \"\\\";\"; /* c */\n"), ["/* b */ GET \"\\\";\""]);
        assert_eq!(texts("/* a /* b */; SELECT 1;"), ["/* a /* b */; SELECT 1;"]);
    }

    #[test]
    fn carriage_return_ends_a_comment() {
        assert_eq!(texts("-- a\rSELECT 1 -- b\r+ 2;\r\n"), ["SELECT 1 -- b\n+ 2"]);
    }

    #[test]
    fn byte_order_mark_before_a_statement_is_skipped() {
        assert_eq!(texts("GET 'a';\n\u{feff}GET '\u{feff}';"), ["GET 'a'", "GET '\u{feff}'"]);
    }

    #[test]
    fn backslash_outside_quotes_begins_a_command() {
        assert_eq!(
            texts("SELECT 1; \\d t\r\nSELECT '\n\\q' \\x\n+ 1; -- \\q"),
            ["SELECT 1", "\\d t", "\\x", "SELECT '\n\\q' \n+ 1"]
        );
    }

    #[test]
    fn statement_has_its_first_line_and_marks_inline_data() {
        let statement = |text: &str, line, has_data| {
            Item::Statement(Statement { text: text.into(), line, has_data })
        };
        assert_eq!(
            items("-- a\n\nCOPY t\nFROM stdin; SELECT copy FROM stdin;"),
            [
                statement("COPY t\nFROM stdin", 3, true),
                statement("SELECT copy FROM stdin", 4, false)
            ]
        );
    }

    #[test]
    fn prompt_shows_the_open_construct() {
        let mut splitter = Splitter::default();
        let marks =
            ["/*\n", "*/\n", "SELECT\n", "'\n", "' \"\n", "\" $a$\n", "$a$;\n"].map(|line| {
                splitter.push(line, 1);
                splitter.prompt_mark()
            });
        assert_eq!(String::from_iter(marks), "*=-'\"$=");
    }
}
