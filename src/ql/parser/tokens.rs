//! The parser's primitives: tokens, keywords, names, lists and clauses.

use super::super::ast::TopicName;
use super::super::error::{Error, ErrorKind, Span};
use super::super::lexer::{Token, shorten};
use super::super::nearest::nearest;
use super::super::size::parse_size;
use super::Parser;
use cluster::catalog::identifier::{is_reserved, is_word};
use cluster::catalog::{ObjectKind, check_name};

impl<'s> Parser<'s> {
    pub(super) fn peek(&mut self) -> Result<&(Token<'s>, Span), Error> {
        if self.ahead.is_none() {
            self.ahead = Some(self.lexer.next()?);
        }
        Ok(self.ahead.as_ref().expect("just filled"))
    }

    pub(super) fn next(&mut self) -> Result<Token<'s>, Error> {
        let (token, span) = match self.ahead.take() {
            Some(ahead) => ahead,
            None => self.lexer.next()?,
        };
        self.last = span;
        self.tried.clear();
        Ok(token)
    }

    pub(super) fn unexpected(&mut self, expected: &str) -> Error {
        match self.peek() {
            Ok(&(_, span)) => self.unexpected_at(expected, span),
            Err(error) => error,
        }
    }

    pub(super) fn unexpected_at(&self, expected: &str, span: Span) -> Error {
        let text = self.lexer.text(span);
        // `10 GB` is a size with a space too many.
        let joined = format!("{}{}", shorten(self.lexer.text(self.last), 40), shorten(text, 40));
        let size = (is_word(text) && parse_size(&joined).is_some()).then_some(joined);
        let meant = nearest(text, self.tried.iter().copied()).filter(|keyword| is_word(text) && *keyword != expected);
        let found = match text {
            "" => "the end".to_owned(),
            // Don't repeat a string literal in the error: it may be a misplaced password.
            text if text.starts_with(['\'', '"']) => "a string".to_owned(),
            text if text.starts_with('`') => shorten(text, 40).to_owned(),
            text => format!("`{}`", shorten(text, 40)),
        };
        let kind = ErrorKind::UnexpectedToken {
            expected: expected.to_owned(),
            found,
        };
        Error {
            suggestion: size.or_else(|| meant.map(str::to_owned)),
            ..kind.at(span)
        }
    }

    /// The error for an invalid value, at the last token.
    pub(super) fn invalid(&self, message: impl Into<String>) -> Error {
        ErrorKind::InvalidValue(message.into()).at(self.last)
    }

    pub(super) fn eat_mark(&mut self, mark: char) -> Result<bool, Error> {
        let is_next = self.peek()?.0 == Token::Mark(mark);
        if is_next {
            self.next()?;
        }
        Ok(is_next)
    }

    pub(super) fn expect_mark(&mut self, mark: char) -> Result<(), Error> {
        if !self.eat_mark(mark)? {
            return Err(self.unexpected(&format!("`{mark}`")));
        }
        Ok(())
    }

    /// Consumes the keyword if it is next.
    pub(super) fn eat(&mut self, keyword: &'static str) -> Result<bool, Error> {
        let is_next = matches!(self.peek()?.0, Token::Word(word) if word.eq_ignore_ascii_case(keyword));
        if is_next {
            drop(self.next()?);
        } else {
            self.tried.push(keyword);
        }
        Ok(is_next)
    }

    pub(super) fn expect(&mut self, keyword: &'static str) -> Result<(), Error> {
        if !self.eat(keyword)? {
            return Err(self.unexpected(keyword));
        }
        Ok(())
    }

    /// Consumes one of the keywords.
    pub(super) fn one_of(&mut self, keywords: &[&'static str]) -> Result<&'static str, Error> {
        for keyword in keywords {
            if self.eat(keyword)? {
                return Ok(keyword);
            }
        }
        Err(self.unexpected(&keywords.join(" or ")))
    }

    pub(super) fn if_not_exists(&mut self) -> Result<bool, Error> {
        if !self.eat("IF")? {
            return Ok(false);
        }
        self.expect("NOT")?;
        self.expect("EXISTS")?;
        Ok(true)
    }

    /// Parses a name: a word that is not reserved, such as `payment-events`, or any name in backticks.
    pub(super) fn name(&mut self, kind: ObjectKind) -> Result<String, Error> {
        let mut span = self.peek()?.1;
        let (name, quoted) = match self.peek()?.0 {
            Token::Name(name) => (name, true),
            // Read the name from the source text, because it may span several tokens: `ada@example.com` begins with a
            // word, and `2026-events` with a number.
            _ => (self.lexer.name_at(span.start, kind), false),
        };
        if !quoted {
            if name.is_empty() {
                return Err(self.unexpected("a name"));
            }
            span.end = span.start + name.len();
        }
        check_name(kind, name).map_err(|error| ErrorKind::from(error).at(span))?;
        let is_plain = matches!(self.peek()?.0, Token::Word(word) if word == name && !is_reserved(word));
        if !quoted && !is_plain {
            return Err(ErrorKind::InvalidValue(format!("{name} is a name only in backticks: `{name}`")).at(span));
        }
        self.next()?;
        Ok(name.to_owned())
    }

    /// Parses a topic name. `a.b.c` means namespace, database and topic. A name with only two parts, such as
    /// `orders.v1`, is a topic whose name contains a dot.
    pub(super) fn topic(&mut self) -> Result<TopicName, Error> {
        let start = self.peek()?.1.start;
        let mut name = self.name(ObjectKind::Topic)?;
        let mut database = None;
        if self.eat_mark('.')? {
            let second = self.name(ObjectKind::Database)?;
            if self.eat_mark('.')? {
                database = Some((name, second));
                name = self.name(ObjectKind::Topic)?;
            } else {
                name = format!("{name}.{second}");
                check_name(ObjectKind::Topic, &name).map_err(|error| ErrorKind::from(error).at(self.since(start)))?;
            }
        }
        if self.peek()?.0 == Token::Mark('.') {
            let why = "a topic with two or more dots in its name needs backticks, as in `com.example.orders.v1`";
            return Err(ErrorKind::InvalidValue(why.to_owned()).at(self.since(start)));
        }
        Ok(TopicName { database, name })
    }

    /// Parses one or more items separated by commas.
    pub(super) fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Result<T, Error>) -> Result<Vec<T>, Error> {
        let mut items = vec![item(self)?];
        while self.eat_mark(',')? {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Consumes a role's name.
    pub(super) fn role(&mut self, roles: &[&'static str]) -> Result<&'static str, Error> {
        match *self.peek()? {
            (Token::Word(word), span) if !roles.iter().any(|role| word.eq_ignore_ascii_case(role)) => {
                Err(ErrorKind::NoSuchRole(word.to_owned()).at(span))
            }
            _ => self.one_of(roles),
        }
    }

    /// Parses `NONE`, or else calls `value`.
    pub(super) fn or_none<T>(&mut self, value: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<Option<T>, Error> {
        if self.eat("NONE")? {
            Ok(None)
        } else {
            value(self).map(Some)
        }
    }

    /// Parses a clause into `slot` if the clause's first keyword is next, and returns whether it was. A repeated clause
    /// is an error.
    pub(super) fn clause<T>(
        &mut self,
        slot: &mut Option<T>,
        keywords: &'static str,
        value: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<bool, Error> {
        let mut words = keywords.split(' ');
        if !self.eat(words.next().unwrap_or_default())? {
            return Ok(false);
        }
        words.try_for_each(|word| self.expect(word))?;
        self.once(slot, keywords, value)
    }

    /// Parses the value of a clause into `slot`, and fails if the clause is repeated. The `Ok` value is always true, so
    /// that callers can chain clauses with `||`.
    pub(super) fn once<T>(
        &mut self,
        slot: &mut Option<T>,
        clause: &'static str,
        value: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<bool, Error> {
        match slot.replace(value(self)?) {
            None => Ok(true),
            Some(_) => Err(ErrorKind::DuplicateClause(clause).at(self.last)),
        }
    }
}
