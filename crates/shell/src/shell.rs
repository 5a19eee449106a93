//! Reads input from the terminal or from scripts, runs it, and decides what follows an error.

use std::{
    cell::RefCell,
    io::{self, IsTerminal},
    path::Path,
    process::ExitCode,
    rc::Rc,
    sync::Arc,
};

use cortexql::limits::TEXT_BYTES_MAX;

use crate::{
    Options,
    editor::Editor,
    failure::{Failure, Result, invalid},
    interrupt::Interrupts,
    login,
    options::Script,
    output::{Output, Style, printable, say},
    server::{Server, Transaction},
    source::{Lines, Source},
    split::{Item, Splitter, Statement},
};

/// Limit on nested `\i`, which ends a script that includes itself.
const SCRIPT_DEPTH_MAX: usize = 32;

const STANDARD_INPUT: &str = "<stdin>";

pub(crate) struct Shell {
    /// Shared with the completion, which reads names from the catalog.
    pub server: Rc<RefCell<Server>>,
    pub output: Output,
    pub interrupts: Arc<Interrupts>,
    pub is_interactive: bool,
    pub may_prompt: bool,
    pub is_quiet: bool,
    pub is_timing: bool,
    /// True if scripts continue after an error.
    pub keeps_going: bool,
    /// The key of `\restrict`, while backslash commands are disabled.
    pub restriction: Option<String>,
    /// The names of the running scripts, with the innermost last.
    scripts: Vec<String>,
    has_failed: bool,
}

/// Runs `cortexdb sql`, and returns its exit status.
pub fn run(options: Options) -> ExitCode {
    let ended = Shell::start(&options).and_then(|mut shell| {
        let ended = match shell.is_interactive {
            true => shell.interact(),
            false => shell.run_scripts(options.scripts.0),
        };
        let flushed = shell.output.flush();
        match ended {
            Ok(()) | Err(Failure::Quit) if shell.has_failed && !shell.is_interactive => {
                flushed.and(Err(Failure::Reported))
            }
            Ok(()) | Err(Failure::Quit) => flushed,
            Err(failure) => Err(failure),
        }
    });
    let Err(failure) = ended else { return ExitCode::SUCCESS };
    if let Some(message) = failure.message() {
        say(&format!("cortexdb: {message}"));
    }
    ExitCode::from(failure.exit_status())
}

impl Shell {
    fn start(options: &Options) -> Result<Shell> {
        let may_prompt = !options.login.no_password;
        let server = Server::connect(login::resolve(&options.login, login::variable)?, may_prompt)?;
        let is_interactive = options.scripts.0.is_empty() && io::stdin().is_terminal();
        let interrupts = Interrupts::listen(is_interactive)
            .or_else(|error| invalid(format!("could not handle Ctrl-C: {error}")))?;
        let (format, is_tuples_only) = (options.format, options.tuples_only);
        Ok(Shell {
            server: Rc::new(RefCell::new(server)),
            output: Output::standard(Style { format, is_expanded: false, is_tuples_only }),
            interrupts,
            is_interactive,
            may_prompt,
            is_quiet: options.quiet,
            is_timing: false,
            keeps_going: options.keep_going,
            restriction: None,
            scripts: Vec::new(),
            has_failed: false,
        })
    }

    fn run_scripts(&mut self, scripts: Vec<Script>) -> Result<()> {
        let mut input = Source::new(STANDARD_INPUT, io::stdin());
        if scripts.is_empty() {
            return self.run_source(&mut input);
        }
        for script in scripts {
            let ended = match script {
                Script::File(path) if path == Path::new("-") => self.run_source(&mut input),
                Script::File(path) => self.run_file(&path),
                Script::Command(text) => match text.trim().strip_prefix('\\') {
                    Some(command) => {
                        self.run_command(command, &mut Splitter::default(), &mut input)
                    }
                    // As in psql, the statements of one `-c` are one query, and so one transaction.
                    None => self.run_statement(&Statement::new(text), &mut input),
                },
            };
            self.settle(ended, 0)?;
        }
        // The COPY of a `-c` has read the input, and would otherwise lose these rows silently.
        while input.n_lines > 0 && !self.has_failed && !io::stdin().is_terminal() {
            let Some(line) = input.data_line()? else { break };
            if !line.trim_ascii().is_empty() {
                return invalid(format!(
                    "COPY has stored only the rows before the end marker \\., but standard input \
                     continues in line {}",
                    input.n_lines
                ));
            }
        }
        Ok(())
    }

    pub fn run_file(&mut self, path: &Path) -> Result<()> {
        if self.scripts.len() == SCRIPT_DEPTH_MAX {
            let path = path.display();
            return invalid(format!("could not run \"{path}\": scripts are nested too deeply"));
        }
        self.run_source(&mut Source::open(path)?)
    }

    fn run_source(&mut self, source: &mut Source) -> Result<()> {
        self.scripts.push(source.name.clone());
        let ended = self.run_lines(source);
        self.scripts.pop();
        if self.is_at_prompt() {
            // A dump that has failed does not reach its `\unrestrict`.
            self.restriction = None;
        }
        ended
    }

    fn run_lines(&mut self, source: &mut Source) -> Result<()> {
        let mut splitter = Splitter::default();
        while let Some(text) = source.text_line()? {
            let line = source.n_lines;
            for item in splitter.push(&text, line) {
                let ended = self.run_item(item, &mut splitter, source);
                self.settle(ended, line)?;
            }
            if splitter.text().len() > TEXT_BYTES_MAX {
                let (name, megabytes) = (&source.name, TEXT_BYTES_MAX >> 20);
                return invalid(format!(
                    "could not read \"{name}\": the statement that continues in line {line} is \
                     longer than {megabytes} MB; check for an unclosed quote"
                ));
            }
        }
        let ended = splitter.take().map_or(Ok(()), |it| self.run_statement(&it, source));
        self.settle(ended, source.n_lines)
    }

    fn run_item(
        &mut self,
        item: Item,
        splitter: &mut Splitter,
        lines: &mut dyn Lines,
    ) -> Result<()> {
        self.interrupts.check()?;
        match item {
            Item::Statement(statement) => self.run_statement(&statement, lines),
            Item::Command(command) => self.run_command(&command, splitter, lines),
        }?;
        self.output.flush()
    }

    /// Returns the prefix of a message about a line of the running script. Line 0 is unknown.
    pub fn location(&self, line: usize) -> String {
        match (self.scripts.last(), line) {
            (None, _) => String::new(),
            (Some(name), 0) => format!("{name}: "),
            (Some(name), _) => format!("{name}:{line}: "),
        }
    }

    /// Returns true if the input after a failed statement is run.
    pub fn continues_after_error(&self) -> bool {
        self.keeps_going || self.is_at_prompt()
    }

    /// Returns true unless the running input is a script file.
    pub fn reads_standard_input(&self) -> bool {
        self.scripts.last().is_none_or(|name| name == STANDARD_INPUT)
    }

    /// Returns true if the running input was typed or pasted.
    pub fn is_at_prompt(&self) -> bool {
        self.is_interactive && self.scripts.is_empty()
    }

    /// Prints an error that leaves the connection usable, and fails unless the input continues.
    fn settle(&mut self, ended: Result<()>, line: usize) -> Result<()> {
        match ended {
            Err(Failure::Invalid(message)) => {
                self.output.message(&format!("{}error: {message}", self.location(line)))?;
            }
            Err(Failure::Reported) => {}
            ended => return ended,
        }
        self.has_failed = true;
        if self.continues_after_error() { Ok(()) } else { Err(Failure::Reported) }
    }

    fn interact(&mut self) -> Result<()> {
        let mut editor = Editor::new(self.server.clone())?;
        if !self.is_quiet {
            say(&format!("{}\nType \\? for help, and \\q to quit.\n", self.connection_info()));
        }
        let mut splitter = Splitter::default();
        loop {
            let ended = match editor.line(&self.prompt(&splitter)) {
                Ok(None) => return Ok(()),
                Ok(Some(text)) => self.run_typed(&text, &mut splitter, &mut editor),
                Err(failure @ (Failure::Interrupted | Failure::Invalid(_))) => {
                    if let Some(message) = failure.message() {
                        self.output.message(&format!("error: {message}"))?;
                    }
                    splitter.take();
                    editor.discard();
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            match ended {
                Ok(()) => continue,
                Err(Failure::Interrupted) => {}
                Err(Failure::Connection(message)) => {
                    self.output.message(&message)?;
                    if !self.server.borrow().is_connected() {
                        // A password prompt must not read the input either.
                        editor.discard_typed()?;
                        self.reconnect()?;
                    }
                }
                Err(failure) => return Err(failure),
            }
            // The remaining input may depend on the statement that has not finished.
            splitter.take();
            editor.discard();
            editor.discard_typed()?;
        }
    }

    fn run_typed(
        &mut self,
        text: &str,
        splitter: &mut Splitter,
        editor: &mut Editor,
    ) -> Result<()> {
        self.interrupts.clear();
        for notification in editor.take_notifications() {
            self.output.status(&printable(&notification))?;
        }
        let items = match text.trim().trim_end_matches(';') {
            "exit" | "quit" if splitter.is_empty() => return Err(Failure::Quit),
            "help" if splitter.is_empty() => vec![Item::Command("?".into())],
            _ => splitter.push(text, 0),
        };
        let ends_entry =
            matches!(items.last(), Some(Item::Command(it)) if matches!(&**it, "g" | "gx" | "r"));
        editor.history_line(text, splitter.is_empty() || ends_entry);
        for item in items {
            editor.expire_names();
            let ended = self.run_item(item, splitter, editor);
            self.settle(ended, 0)?;
        }
        Ok(())
    }

    /// Opens a new connection after a loss. The statement is not retried: it may have committed.
    fn reconnect(&mut self) -> Result<()> {
        let login = self.server.borrow().login.clone();
        match Server::connect(login, self.may_prompt) {
            Ok(server) => {
                self.server.replace(server);
                self.output
                    .message("Reconnected. Any open transaction and all SET values are lost.")
            }
            Err(failure) => self.output.message(&failure.message().unwrap_or_default()),
        }
    }

    pub fn connection_info(&self) -> String {
        let server = self.server.borrow();
        let (database, user, address) = (server.database(), &server.login.user, &server.address);
        match server.is_connected() {
            true => format!("Connected to database \"{database}\" as \"{user}\" at {address}."),
            false => "Not connected. Type \\c to connect.".to_owned(),
        }
    }

    fn prompt(&self, splitter: &Splitter) -> String {
        let server = self.server.borrow();
        let state = match server.transaction {
            _ if !server.is_connected() => "?",
            Transaction::None => "",
            Transaction::Open => "*",
            Transaction::Failed => "!",
        };
        let database = server.database().replace(char::is_control, "?");
        format!("{database}{}{state}> ", splitter.prompt_mark())
    }
}
