//! Syntax and parser of CREATE, ALTER and DROP SUBSCRIPTION.

use sqlparser::tokenizer::Token;

use super::cursor::Cursor;
use crate::error::ParseError;

/// The names and values of `WITH (...)`, in order.
pub type SubscriptionOptions = Vec<(String, Option<String>)>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriptionCommand {
    pub name: String,
    pub action: SubscriptionAction,
    pub options: SubscriptionOptions,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubscriptionAction {
    Create { connection: String, publications: Vec<String> },
    Drop { if_exists: bool },
    Connection(String),
    Publications(PublicationChange, Vec<String>),
    Refresh,
    Enable(bool),
    Set,
    Skip,
    Owner(String),
    Rename(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PublicationChange {
    Set,
    Add,
    Drop,
}

impl PublicationChange {
    pub(crate) fn word(self) -> &'static str {
        match self {
            PublicationChange::Set => "SET",
            PublicationChange::Add => "ADD",
            PublicationChange::Drop => "DROP",
        }
    }
}

impl SubscriptionCommand {
    pub fn tag(&self) -> &'static str {
        match self.action {
            SubscriptionAction::Create { .. } => "CREATE SUBSCRIPTION",
            SubscriptionAction::Drop { .. } => "DROP SUBSCRIPTION",
            _ => "ALTER SUBSCRIPTION",
        }
    }
}

/// Returns `None`, without consuming a token, for any other statement.
pub(super) fn parse(cursor: &mut Cursor<'_>) -> Result<Option<SubscriptionCommand>, ParseError> {
    let (name, action);
    if cursor.take_words(&["create", "subscription"]) {
        name = cursor.identifier()?;
        cursor.expect_word("connection")?;
        let connection = string(cursor)?;
        cursor.expect_word("publication")?;
        action = SubscriptionAction::Create { connection, publications: names(cursor)? };
    } else if cursor.take_words(&["alter", "subscription"]) {
        name = cursor.identifier()?;
        action = alteration(cursor)?;
    } else if cursor.take_words(&["drop", "subscription"]) {
        action = SubscriptionAction::Drop { if_exists: cursor.take_words(&["if", "exists"]) };
        name = cursor.identifier()?;
        // No object depends on a subscription.
        let _ = cursor.take_word("cascade") || cursor.take_word("restrict");
    } else {
        return Ok(None);
    }
    let has_options = match action {
        SubscriptionAction::Set | SubscriptionAction::Skip => true,
        SubscriptionAction::Create { .. }
        | SubscriptionAction::Publications(..)
        | SubscriptionAction::Refresh => cursor.take_word("with"),
        _ => false,
    };
    let options = if has_options { options(cursor)? } else { Vec::new() };
    cursor.expect_end()?;
    Ok(Some(SubscriptionCommand { name, action, options }))
}

fn alteration(cursor: &mut Cursor<'_>) -> Result<SubscriptionAction, ParseError> {
    for change in [PublicationChange::Set, PublicationChange::Add, PublicationChange::Drop] {
        if cursor.take_words(&[change.word(), "publication"]) {
            return Ok(SubscriptionAction::Publications(change, names(cursor)?));
        }
    }
    Ok(if cursor.take_word("connection") {
        SubscriptionAction::Connection(string(cursor)?)
    } else if cursor.take_words(&["refresh", "publication"]) {
        SubscriptionAction::Refresh
    } else if cursor.take_word("enable") {
        SubscriptionAction::Enable(true)
    } else if cursor.take_word("disable") {
        SubscriptionAction::Enable(false)
    } else if cursor.take_word("set") {
        SubscriptionAction::Set
    } else if cursor.take_word("skip") {
        SubscriptionAction::Skip
    } else if cursor.take_words(&["owner", "to"]) {
        SubscriptionAction::Owner(cursor.identifier()?)
    } else if cursor.take_words(&["rename", "to"]) {
        SubscriptionAction::Rename(cursor.identifier()?)
    } else {
        return Err(cursor.unexpected());
    })
}

fn string(cursor: &mut Cursor<'_>) -> Result<String, ParseError> {
    cursor.string().ok_or_else(|| cursor.unexpected())
}

fn names(cursor: &mut Cursor<'_>) -> Result<Vec<String>, ParseError> {
    let mut names = vec![cursor.identifier()?];
    while cursor.take(&Token::Comma) {
        names.push(cursor.identifier()?);
    }
    Ok(names)
}

fn options(cursor: &mut Cursor<'_>) -> Result<SubscriptionOptions, ParseError> {
    cursor.expect(&Token::LParen)?;
    let mut options = Vec::new();
    loop {
        let name = cursor.identifier()?;
        let value = cursor.take(&Token::Eq).then(|| {
            let constant = cursor.string().or_else(|| cursor.integer().map(|it| it.to_string()));
            constant.map_or_else(|| cursor.identifier(), Ok)
        });
        options.push((name, value.transpose()?));
        if !cursor.take(&Token::Comma) {
            return cursor.expect(&Token::RParen).map(|()| options);
        }
    }
}
