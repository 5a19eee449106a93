//! `cortexdb sql`: a shell for SQL and CortexQL.
//!
//! The shell is an ordinary client of the simple query protocol. It finds the end of each statement
//! and leaves all parsing to the server. docs/shell.md is its manual. The modules are listed in
//! reading order.

/// Command-line flags.
mod options;

/// The server and the role, from flags, URLs and variables.
mod login;

/// The password file and the password prompt.
mod password;

/// The connection to the server.
mod server;

/// Ctrl-C.
mod interrupt;

/// Reasons why a statement, a script or the shell ends early.
mod failure;

/// The loop that reads and runs input.
mod shell;

/// Lines of script files and of standard input.
mod source;

/// Lines of the terminal.
mod editor;

/// The history file.
mod history;

/// Tab completion.
mod complete;

/// The division of lines into statements and backslash commands.
mod split;

/// The exchange of messages for one statement.
mod execute;

/// COPY data, and `\copy`.
mod copy;

/// Checks for client encodings other than UTF-8.
mod encoding;

/// Backslash commands.
mod command;

/// `\d` and the other catalog listings.
mod describe;

/// Errors and notices of the server.
mod report;

/// Results as tables, CSV or JSON.
mod output;

pub use options::Options;
pub use shell::run;
