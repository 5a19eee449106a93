//! Reads lines from the terminal with rustyline.

use std::{cell::RefCell, collections::VecDeque, rc::Rc};

use rustyline::{
    Behavior, CompletionType, Config, Context, Helper, completion::Completer, error::ReadlineError,
    highlight::Highlighter, hint::Hinter, history::FileHistory, validate::Validator,
};

use crate::{
    complete::Names,
    failure::{Failure, Result},
    history::{ENTRIES_MAX, HistoryFile},
    server::{Server, Transaction},
    source::Lines,
};

pub(crate) struct Editor {
    editor: rustyline::Editor<Completion, FileHistory>,
    state: Rc<RefCell<State>>,
    file: Option<HistoryFile>,
    /// The remaining lines of a paste or of a recalled entry.
    queued: VecDeque<String>,
}

/// The state that the editor shares with its completion.
#[derive(Default)]
struct State {
    /// The earlier lines of the unfinished statement, which become one history entry.
    entry: String,
    /// Read at the first Tab after each statement.
    names: Option<Names>,
    /// Notifications that arrived with the names.
    notifications: Vec<String>,
}

struct Completion {
    server: Rc<RefCell<Server>>,
    state: Rc<RefCell<State>>,
}

fn failure(error: ReadlineError) -> Failure {
    match error {
        ReadlineError::Interrupted => Failure::Interrupted,
        error => Failure::Invalid(format!("could not read from the terminal: {error}")),
    }
}

impl Editor {
    pub fn new(server: Rc<RefCell<Server>>) -> Result<Editor> {
        let config = Config::builder().max_history_size(ENTRIES_MAX).map_err(failure)?;
        // With `PreferTerm`, prompts stay out of a redirected standard output.
        let config = config.completion_type(CompletionType::List).behavior(Behavior::PreferTerm);
        let config = config.build();
        let file = HistoryFile::standard(&config);
        let mut editor = rustyline::Editor::with_config(config).map_err(failure)?;
        for entry in file.iter().flat_map(HistoryFile::entries) {
            editor.add_history_entry(entry).map_err(failure)?;
        }
        let state = Rc::<RefCell<State>>::default();
        editor.set_helper(Some(Completion { server, state: state.clone() }));
        Ok(Editor { editor, state, file, queued: VecDeque::new() })
    }

    /// Returns the next line with a line break, or `None` after Ctrl-D.
    pub fn line(&mut self, prompt: &str) -> Result<Option<String>> {
        if self.queued.is_empty() {
            let text = match self.editor.readline(prompt) {
                Err(ReadlineError::Eof) => return Ok(None),
                text => text.map_err(failure)?,
            };
            let lines = text.strip_suffix('\n').unwrap_or(&text).split('\n');
            self.queued.extend(lines.map(|line| format!("{line}\n")));
        }
        Ok(self.queued.pop_front())
    }

    /// Adds a line to the current history entry, and stores the entry if `is_last`.
    pub fn history_line(&mut self, line: &str, is_last: bool) {
        let entry = &mut self.state.borrow_mut().entry;
        *entry += line;
        if is_last {
            let entry = std::mem::take(entry);
            // A history in memory cannot fail.
            let _ = self.editor.add_history_entry(entry.trim());
            self.file.take_if(|file| !file.add(entry.trim()));
        }
    }

    /// Drops the queued lines and the current history entry.
    pub fn discard(&mut self) {
        self.queued.clear();
        self.state.borrow_mut().entry.clear();
    }

    pub fn expire_names(&mut self) {
        self.state.borrow_mut().names = None;
    }

    pub fn take_notifications(&mut self) -> Vec<String> {
        std::mem::take(&mut self.state.borrow_mut().notifications)
    }
}

impl Lines for Editor {
    fn data_line(&mut self) -> Result<Option<Vec<u8>>> {
        Ok(self.line(">> ")?.map(String::into_bytes))
    }

    fn is_typed(&self) -> bool {
        self.queued.is_empty()
    }

    fn n_lines(&self) -> usize {
        0
    }
}

/// Reads the names, or returns none after an error.
fn read_names(server: &mut Server, notifications: &mut Vec<String>) -> Names {
    if server.transaction != Transaction::None {
        // A query would take the transaction's snapshot, and an error would abort the transaction.
        let other = Server::connect(server.login.clone(), false);
        return other.and_then(|mut it| Names::read(&mut it, notifications)).unwrap_or_default();
    }
    Names::read(server, notifications).unwrap_or_else(|_| {
        server.disconnect();
        Names::default()
    })
}

impl Completer for Completion {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let (before, after) = line.split_at(position);
        let is_indentation = before.rsplit('\n').next().is_some_and(|it| it.trim().is_empty());
        // The connection is borrowed while a COPY reads its rows, whose delimiter is the tab.
        let Some(mut server) = self.server.try_borrow_mut().ok().filter(|_| !is_indentation) else {
            return Ok((position, vec!["\t".to_owned()]));
        };
        let State { entry, names, notifications } = &mut *self.state.borrow_mut();
        let names = names.get_or_insert_with(|| read_names(&mut server, notifications));
        let (n_replaced, candidates) = names.complete(&format!("{entry}{before}"), after);
        Ok((position.saturating_sub(n_replaced), candidates))
    }
}

impl Hinter for Completion {
    type Hint = String;
}

impl Highlighter for Completion {}

impl Validator for Completion {}

impl Helper for Completion {}
