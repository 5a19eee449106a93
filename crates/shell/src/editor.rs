//! Reads lines from the terminal with rustyline.

use std::{cell::RefCell, collections::VecDeque, io, rc::Rc, thread, time::Duration};

use rustix::termios::{QueueSelector, tcflush};
use rustyline::{
    Behavior, CompletionType, Config, Context, Helper, completion::Completer, error::ReadlineError,
    highlight::Highlighter, hint::Hinter, history::FileHistory, validate::Validator,
};

use crate::{
    complete::Names,
    failure::{Failure, Result, invalid},
    history::{ENTRIES_MAX, HistoryFile},
    server::{Server, Transaction},
    source::Lines,
};

/// A paste arrives in parts. It counts as ended after this many polls without input.
const QUIET_POLLS: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) struct Editor {
    server: Rc<RefCell<Server>>,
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
        error => Failure::Terminal(error.to_string()),
    }
}

fn config() -> Result<Config> {
    let config = Config::builder().max_history_size(ENTRIES_MAX).map_err(failure)?;
    // With `PreferTerm`, prompts stay out of a redirected standard output.
    Ok(config.completion_type(CompletionType::List).behavior(Behavior::PreferTerm).build())
}

/// Drops the input that the terminal holds, and the rest of a paste that is still arriving.
fn drain_terminal() {
    let mut n_quiet_polls = 0;
    while n_quiet_polls < QUIET_POLLS {
        thread::sleep(POLL_INTERVAL);
        let has_input = rustix::io::ioctl_fionread(io::stdin()).is_ok_and(|n_bytes| n_bytes > 0);
        if tcflush(io::stdin(), QueueSelector::IFlush).is_err() {
            // The next read reports the broken terminal.
            return;
        }
        n_quiet_polls = if has_input { 0 } else { n_quiet_polls + 1 };
    }
}

impl Editor {
    pub fn new(server: Rc<RefCell<Server>>) -> Result<Editor> {
        let config = config()?;
        let file = HistoryFile::standard(&config);
        let mut editor = rustyline::Editor::with_config(config).map_err(failure)?;
        for entry in file.iter().flat_map(HistoryFile::entries) {
            editor.add_history_entry(entry).map_err(failure)?;
        }
        let state = Rc::<RefCell<State>>::default();
        editor.set_helper(Some(Completion { server: server.clone(), state: state.clone() }));
        Ok(Editor { server, editor, state, file, queued: VecDeque::new() })
    }

    /// Returns the next line with a line break, or `None` after Ctrl-D.
    pub fn line(&mut self, prompt: &str) -> Result<Option<String>> {
        if self.queued.is_empty() {
            let text = match self.editor.readline(prompt) {
                Err(ReadlineError::Eof) => return Ok(None),
                Err(ReadlineError::Io(error)) if error.kind() == io::ErrorKind::InvalidData => {
                    self.discard_typed()?;
                    return invalid("the input is not valid UTF-8; set the terminal to UTF-8");
                }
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

    fn discard_typed(&mut self) -> Result<()> {
        // rustyline reads ahead, and only a new editor has an empty buffer.
        let history = std::mem::take(self.editor.history_mut());
        self.editor = rustyline::Editor::with_history(config()?, history).map_err(failure)?;
        let (server, state) = (self.server.clone(), self.state.clone());
        self.editor.set_helper(Some(Completion { server, state }));
        drain_terminal();
        Ok(())
    }

    fn is_utf16(&self) -> bool {
        false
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
