//! Line breaks and indentation of printed SQL, by the rules of PostgreSQL 15.
//!
//! Tools compare these texts. Printers build a `Text` bottom-up and render it at the end, because
//! the indentation of a part depends on the parts around it.

/// Indentation of a nested query.
pub const QUERY_INDENT: i32 = 8;

/// Indentation of the branches of CASE, and of continued lists.
pub const LIST_INDENT: i32 = 4;

/// Beyond this level, indentation grows more slowly and wraps around.
const INDENT_MAX: i32 = 40;

/// The outermost construct of an expression, which decides whether it needs parentheses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shape {
    /// A name, a constant, or a construct with delimiters of its own.
    #[default]
    Atom,
    Sum,
    Product,
    /// Another operator, an IS test or a subquery.
    Operator,
    Not,
    And,
    Or,
    /// Needs parentheses as any operand.
    Other,
}

#[derive(Clone, Debug)]
enum Piece {
    Word(String),
    Group(Vec<Piece>),
    /// Changes the level by `before`, starts a line `extra` beyond it, and changes it by `after`.
    Line {
        before: i32,
        after: i32,
        extra: i32,
    },
    Indent(i32),
    /// A nested query: its changes of the level end with it.
    Query(Vec<Piece>),
    /// An item of a select list or FROM list, which starts a line if it does not fit.
    Item {
        pieces: Vec<Piece>,
        is_first: bool,
    },
}

/// SQL that is not rendered yet.
#[derive(Clone, Debug, Default)]
pub struct Text {
    pieces: Vec<Piece>,
    pub shape: Shape,
}

impl From<String> for Text {
    fn from(word: String) -> Text {
        Text { pieces: vec![Piece::Word(word)], shape: Shape::Atom }
    }
}

impl From<&str> for Text {
    fn from(word: &str) -> Text {
        word.to_owned().into()
    }
}

impl Text {
    fn with(mut self, piece: Piece) -> Text {
        self.pieces.push(piece);
        self
    }

    pub fn then(self, next: impl Into<Text>) -> Text {
        self.with(Piece::Group(next.into().pieces))
    }

    /// Appends `prefix` and `part` if there is a part.
    pub fn then_some(self, prefix: &str, part: Option<Text>) -> Text {
        match part {
            Some(part) => self.then(prefix).then(part),
            None => self,
        }
    }

    pub fn line(self, before: i32, after: i32, extra: i32) -> Text {
        self.with(Piece::Line { before, after, extra })
    }

    /// Starts the line of a clause of SELECT.
    pub fn clause(self, keyword: &str, extra: i32) -> Text {
        self.line(-QUERY_INDENT, QUERY_INDENT, extra).then(keyword)
    }

    pub fn indent(self, change: i32) -> Text {
        self.with(Piece::Indent(change))
    }

    pub fn query(self, query: Text) -> Text {
        self.with(Piece::Query(query.pieces))
    }

    /// Appends a select list or a FROM list.
    pub fn items(mut self, items: Vec<Text>) -> Text {
        for (index, item) in items.into_iter().enumerate() {
            self = self.then(if index == 0 { " " } else { ", " });
            self = self.with(Piece::Item { pieces: item.pieces, is_first: index == 0 });
        }
        self
    }

    pub fn join(parts: impl IntoIterator<Item = Text>, separator: &str) -> Text {
        parts.into_iter().enumerate().fold(Text::default(), |all, (index, part)| match index {
            0 => all.then(part),
            _ => all.then(separator).then(part),
        })
    }

    /// Returns `name(a, b)`.
    pub fn call(name: &str, args: impl IntoIterator<Item = Text>) -> Text {
        Text::from(name).then(Text::join(args, ", ").in_parentheses())
    }

    pub fn array(elements: impl IntoIterator<Item = Text>) -> Text {
        Text::from("ARRAY[").then(Text::join(elements, ", ")).then("]")
    }

    pub fn case(operand: Option<Text>, branches: Vec<(Text, Text)>, otherwise: Text) -> Text {
        let mut text = Text::default().line(0, LIST_INDENT, 0).then("CASE").then_some(" ", operand);
        for (condition, value) in branches {
            text = text.line(0, 0, 0).then("WHEN ").then(condition).then(" THEN ").then(value);
        }
        text.line(0, 0, 0).then("ELSE ").then(otherwise).line(-LIST_INDENT, 0, 0).then("END")
    }

    pub fn in_parentheses(self) -> Text {
        Text::from("(").then(self).then(")")
    }

    pub fn shaped(self, shape: Shape) -> Text {
        Text { shape, ..self }
    }

    /// Renders the text. An item of a list starts a line if it would end after `wrap_column`.
    pub fn render(&self, wrap_column: usize) -> String {
        self.render_indented(wrap_column, 0)
    }

    pub(super) fn render_indented(&self, wrap_column: usize, indent: u8) -> String {
        let mut renderer = Renderer {
            out: String::new(),
            level: indent.into(),
            wrap_column,
            follows_lines: false,
        };
        renderer.pieces(&self.pieces);
        renderer.out
    }
}

struct Renderer {
    out: String,
    level: i32,
    wrap_column: usize,
    /// True if the previous item of the list has several lines.
    follows_lines: bool,
}

impl Renderer {
    fn pieces(&mut self, pieces: &[Piece]) {
        for piece in pieces {
            match piece {
                Piece::Word(word) => self.out.push_str(word),
                Piece::Group(pieces) => deeper(|| self.pieces(pieces)),
                Piece::Line { before, after, extra } => self.line(*before, *after, *extra),
                Piece::Indent(change) => self.level += change,
                Piece::Query(pieces) => {
                    let level = self.level;
                    self.pieces(pieces);
                    self.level = level;
                }
                Piece::Item { pieces, is_first } => self.item(pieces, *is_first),
            }
        }
    }

    fn trim(&mut self) {
        self.out.truncate(self.out.trim_end_matches(' ').len());
    }

    fn line(&mut self, before: i32, after: i32, extra: i32) {
        self.level += before;
        let width = match self.level < INDENT_MAX {
            true => self.level.max(0),
            false => (self.level - INDENT_MAX) / (QUERY_INDENT / 2) % INDENT_MAX,
        };
        self.trim();
        self.out.push('\n');
        self.out.extend((0..width + extra).map(|_| ' '));
        self.level = (self.level + after).max(0);
    }

    fn item(&mut self, pieces: &[Piece], is_first: bool) {
        let (before, follows_lines) = (std::mem::take(&mut self.out), self.follows_lines);
        self.pieces(pieces);
        let item = std::mem::replace(&mut self.out, before);
        let width = self.out.rsplit('\n').next().map_or(0, str::len) + item.len();
        if item.starts_with('\n') {
            self.trim();
        } else if !is_first && (width > self.wrap_column || follows_lines) {
            self.line(-QUERY_INDENT, QUERY_INDENT, LIST_INDENT);
        }
        self.follows_lines = item.trim_start_matches('\n').contains('\n');
        self.out.push_str(&item);
    }
}

/// Runs one level of a recursion over an expression with enough stack.
pub fn deeper<T>(work: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(256 * 1024, 4 * 1024 * 1024, work)
}
