//! Sends one query, and handles the server's messages until ReadyForQuery.

use std::{
    io::{self, Write},
    time::{Duration, Instant},
};

use crate::{
    copy::{self, Data, Upload},
    encoding,
    failure::{Failure, Result, invalid},
    output::{Row, printable},
    server::{Message, Server},
    shell::Shell,
    source::{Lines, Source},
    split::Statement,
};

/// Commands whose tag psql prints after the rows of RETURNING.
const WRITES: [&str; 4] = ["INSERT", "UPDATE", "DELETE", "MERGE"];

/// The origin of a query's COPY data, or the destination of its results.
pub(crate) enum Redirect<'a> {
    /// COPY data follows in the input, and results go to the output.
    None,
    /// The input is a file of COPY data, which needs no end marker.
    FromFile,
    /// COPY data goes to a file.
    ToFile(&'a mut dyn Write),
    /// Rows are collected.
    ToRows(&'a mut Vec<Row>),
}

/// The state of a running query.
struct Exchange<'a> {
    statement: &'a Statement,
    lines: &'a mut dyn Lines,
    redirect: Redirect<'a>,
    /// Set while the server expects COPY data.
    upload: Option<Upload>,
    /// True while the input continues with COPY data.
    has_unread_data: bool,
    is_copy_to_output: bool,
    has_dropped_rows: bool,
    failure: Option<Failure>,
}

impl Shell {
    pub fn run_statement(&mut self, statement: &Statement, lines: &mut dyn Lines) -> Result<()> {
        self.run_redirected(statement, lines, Redirect::None)
    }

    /// Runs a query of a backslash command, and returns its rows.
    pub fn fetch(&mut self, sql: String) -> Result<Vec<Row>> {
        let (mut rows, mut lines) = (Vec::new(), Source::new("", io::empty()));
        self.run_redirected(&Statement::new(sql), &mut lines, Redirect::ToRows(&mut rows))?;
        Ok(rows)
    }

    pub fn run_redirected<'a>(
        &mut self,
        statement: &'a Statement,
        lines: &'a mut dyn Lines,
        redirect: Redirect<'a>,
    ) -> Result<()> {
        if let Err(failure) = self.check_sendable(&statement.text) {
            if statement.has_data && self.continues_after_error() {
                copy::skip_data(lines)?;
            }
            return Err(failure);
        }
        let is_timed = self.is_timing && !matches!(redirect, Redirect::ToRows(_));
        let mut exchange = Exchange {
            statement,
            lines,
            redirect,
            upload: None,
            has_unread_data: statement.has_data,
            is_copy_to_output: false,
            has_dropped_rows: false,
            failure: None,
        };
        let (shared, start) = (self.server.clone(), Instant::now());
        let server = &mut *shared.borrow_mut();
        self.interrupts.set_running(server.canceller());
        let ended = self.exchange(server, &mut exchange);
        self.interrupts.set_running(None);
        if let Err(failure) = ended {
            // A write can fail before the FATAL error that explains it has been read.
            while let Ok(Some(message)) = server.buffered() {
                if let Message::Error(report) = message {
                    self.output.message(&report.format("", true))?;
                }
            }
            server.disconnect();
            return self.output.abandon_rows().and(Err(failure));
        }
        if is_timed {
            let millis = start.elapsed().as_secs_f64() * 1e3;
            self.output.status(&format!("Time: {millis:.3} ms"))?;
        }
        self.output.flush()?;
        self.interrupts.check()?;
        let Some(failure) = exchange.failure else { return Ok(()) };
        let is_continued = self.continues_after_error() && !matches!(failure, Failure::Interrupted);
        if exchange.has_unread_data && is_continued {
            copy::skip_data(exchange.lines)?;
        }
        Err(failure)
    }

    fn check_sendable(&self, text: &str) -> Result<()> {
        if text.contains('\0') {
            return invalid("could not send the statement: it has a zero byte");
        }
        encoding::check_statement(text, self.server.borrow().encoding.as_deref())
    }

    /// Returns an error only if the connection cannot be used again.
    fn exchange(&mut self, server: &mut Server, exchange: &mut Exchange) -> Result<()> {
        server.send_query(&exchange.statement.text)?;
        loop {
            match server.buffered()? {
                Some(Message::Ready) => return Ok(()),
                Some(message) => self.handle(message, exchange)?,
                None if exchange.upload.is_some() => self.upload(server, exchange)?,
                None => {
                    self.output.flush()?;
                    server.fill()?;
                }
            }
        }
    }

    /// Sends the next part of the COPY data, or its end.
    fn upload(&mut self, server: &mut Server, exchange: &mut Exchange) -> Result<()> {
        let Some(upload) = &mut exchange.upload else { return Ok(()) };
        // A read from a pipe can block. Ctrl-C then ends a script, which aborts the COPY.
        self.interrupts.set_running(None);
        let chunk = upload.next_chunk(exchange.lines, server.encoding.as_deref());
        self.interrupts.set_running(server.canceller());
        let is_done = upload.is_done;
        exchange.has_unread_data &= !is_done;
        match self.interrupts.check().and(chunk) {
            Ok(chunk) => {
                server.send(b'd', &chunk)?;
                if !is_done {
                    // An error ends the upload early.
                    return server.fill_within(Duration::ZERO).map(drop);
                }
                server.send(b'c', &[])?;
            }
            Err(failure) => {
                exchange.failure = Some(failure);
                server.send(b'f', b"aborted by the client\0")?;
            }
        }
        exchange.upload = None;
        Ok(())
    }

    fn handle(&mut self, message: Message, exchange: &mut Exchange) -> Result<()> {
        let statement = exchange.statement;
        match (message, &mut exchange.redirect) {
            (Message::Row(row), Redirect::ToRows(rows)) => rows.push(row),
            (Message::Columns(_) | Message::Complete(_), Redirect::ToRows(_)) => {}
            // Megabytes of rows can be in transit when the server receives the cancel request.
            (Message::Row(_) | Message::CopyData(_), _) if self.interrupts.check().is_err() => {
                exchange.has_dropped_rows = true;
            }
            (Message::Columns(columns), _) => self.output.begin_rows(columns)?,
            (Message::Row(row), _) if self.output.would_garble(&row) => {
                self.output.abandon_rows()?;
                let message =
                    "could not show the result: it is not UTF-8; remove SET client_encoding";
                exchange.failure.get_or_insert(Failure::Invalid(message.into()));
            }
            (Message::Row(row), _) => self.output.row(&row)?,
            (Message::CopyData(_), Redirect::ToFile(_)) if exchange.failure.is_some() => {}
            (Message::CopyData(data), Redirect::ToFile(file)) => {
                exchange.failure = file.write_all(&data).err().map(copy::not_written);
            }
            (Message::CopyData(data), _) => self.output.write(&data)?,
            (Message::CopyOut, redirect) => {
                exchange.is_copy_to_output = !matches!(redirect, Redirect::ToFile(_));
            }
            (Message::CopyIn { is_binary }, redirect) => {
                let data = match redirect {
                    _ if is_binary => Data::Binary,
                    Redirect::FromFile => Data::TextFile,
                    _ => Data::Inline,
                };
                exchange.upload = Some(Upload::new(data, &statement.text));
                exchange.has_unread_data = data == Data::Inline;
                if exchange.lines.is_typed() {
                    self.output
                        .message("Enter the rows, and end with \\. in a line of its own.")?;
                }
            }
            (Message::Complete(tag), _) => self.complete(&tag, exchange)?,
            (Message::Error(report), _) => {
                self.output.abandon_rows()?;
                let location = self.location(statement.line + report.line_offset(&statement.text));
                self.output.message(&(location + &report.format(&statement.text, true)))?;
                exchange.failure.get_or_insert(Failure::Reported);
                exchange.upload = None;
            }
            (Message::Notice(report), _) => {
                let location = self.location(statement.line);
                self.output.message(&(location + &report.format(&statement.text, false)))?;
            }
            (Message::Notification(text), _) => self.output.status(&printable(&text))?,
            (Message::Ready | Message::Other, _) => {}
        }
        Ok(())
    }

    fn complete(&mut self, tag: &str, exchange: &mut Exchange) -> Result<()> {
        if std::mem::take(&mut exchange.has_dropped_rows) {
            self.output.abandon_rows()?;
            let message = format!("The output was interrupted, but the statement finished: {tag}");
            return self.output.message(&message);
        }
        if let (Redirect::ToFile(file), None) = (&mut exchange.redirect, &exchange.failure) {
            exchange.failure = file.flush().err().map(copy::not_written);
        }
        let has_rows = self.output.end_rows()? | std::mem::take(&mut exchange.is_copy_to_output);
        let is_shown = !has_rows || WRITES.iter().any(|it| tag.starts_with(it));
        if is_shown && !self.is_quiet && exchange.failure.is_none() {
            self.output.status(tag)?;
        }
        Ok(())
    }
}
