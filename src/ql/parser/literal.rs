//! Parses literals, and the parameters that can stand for them.

use super::super::error::{Error, ErrorKind, Span};
use super::super::lexer::Token;
use super::super::value::{Object, Value, parse_rfc3339};
use super::budget::{ScriptSize, VALUES_PER_OBJECT};
use super::{MAX_DEPTH, Parser};
use rust_decimal::Decimal;
use std::collections::btree_map::Entry;
use std::time::Duration;

impl<'s> Parser<'s> {
    /// Parses a literal or a parameter. `depth` is the number of enclosing arrays and objects.
    pub(super) fn value(&mut self, depth: usize) -> Result<Value, Error> {
        let (token, span) = self.peek()?.clone();
        let max_depth = if self.is_response { 2 * MAX_DEPTH } else { MAX_DEPTH };
        if depth > max_depth {
            return Err(ErrorKind::TooDeep(MAX_DEPTH).at(span));
        }
        // Check the script's size limits before a parameter's value is copied.
        let script_size = match &token {
            Token::Parameter(name) => self.parameters.get(*name).map_or(ScriptSize::ONE, ScriptSize::of),
            Token::String(text) => ScriptSize {
                values: 1,
                ..ScriptSize::written(text)
            },
            _ => ScriptSize::ONE,
        };
        self.grow(script_size, span)?;
        match token {
            Token::Word(word) => self.keyword_value(word),
            Token::Mark('[') => self.array(depth),
            Token::Mark('{') => self.object(depth).map(Value::Object),
            Token::Mark('-') => {
                self.next()?;
                self.number("-", span.start)
            }
            Token::Int(_) | Token::Float(_) => self.number("", span.start),
            Token::String(text) => self.take(Value::String(text)),
            Token::Bytes(bytes) => self.take(Value::Bytes(bytes)),
            Token::Size(bytes) => self.take(bytes.into()),
            Token::Duration(duration) => self.take(Value::Duration(duration)),
            Token::Parameter(name) => match self.parameters.get(name) {
                // The parameter alone is within the depth limit. Together with the enclosing arrays and objects, it may
                // be too deep.
                Some(value) if depth + nesting(value) > MAX_DEPTH => Err(ErrorKind::TooDeep(MAX_DEPTH).at(span)),
                Some(value) => self.take(value.clone()),
                None => Err(ErrorKind::UnboundParameter(name.to_owned()).at(span)),
            },
            Token::Name(_) | Token::Mark(_) | Token::End => Err(self.unexpected("a value")),
        }
    }

    fn take(&mut self, value: Value) -> Result<Value, Error> {
        self.next()?;
        Ok(value)
    }

    /// Parses a value that begins with a keyword, such as `NULL` or `datetime '..'`.
    fn keyword_value(&mut self, word: &str) -> Result<Value, Error> {
        let simple = match word.to_ascii_uppercase().as_str() {
            "NONE" => Value::None,
            "NULL" => Value::Null,
            "TRUE" => Value::Bool(true),
            "FALSE" => Value::Bool(false),
            "DEC" => return self.decimal(),
            "DATETIME" => {
                let read = |text: &str| parse_rfc3339(text).map(Value::Datetime);
                return self.quoted("datetime and an RFC 3339 instant, years 0 to 9999", read);
            }
            "UUID" => {
                let read = |text: &str| text.parse().ok().map(Value::Uuid);
                return self.quoted("uuid and 32 hexadecimal digits", read);
            }
            _ => return Err(self.unexpected("a value")),
        };
        self.take(simple)
    }

    /// Parses a keyword followed by a string literal, which `read` converts. `what` names the expected value in the
    /// error.
    fn quoted(&mut self, what: &str, read: impl Fn(&str) -> Option<Value>) -> Result<Value, Error> {
        self.next()?;
        match self.peek()?.clone() {
            (Token::String(text), span) => {
                let invalid = || ErrorKind::InvalidValue(format!("this is not {what}")).at(span);
                let value = read(&text).ok_or_else(invalid)?;
                self.take(value)
            }
            _ => Err(self.unexpected("a string")),
        }
    }

    fn decimal(&mut self) -> Result<Value, Error> {
        self.next()?;
        let start = self.peek()?.1.start;
        let negative = self.eat_mark('-')?;
        match self.peek()?.0 {
            Token::Int(text) | Token::Float(text) => {
                self.next()?;
                let invalid = || {
                    let message = "an exact decimal has up to 28 digits and no exponent".to_owned();
                    ErrorKind::InvalidValue(message).at(self.since(start))
                };
                let mut number = Decimal::from_str_exact(text).map_err(|_| invalid())?;
                number.set_sign_negative(negative && !number.is_zero());
                Ok(Value::Decimal(number))
            }
            _ => Err(self.unexpected("digits")),
        }
    }

    fn number(&mut self, sign: &str, start: usize) -> Result<Value, Error> {
        let value = match self.peek()?.0 {
            Token::Int(digits) => format!("{sign}{digits}").parse().ok().map(Value::Int),
            Token::Float(text) => {
                let number = format!("{sign}{text}").parse().ok();
                number.filter(|number: &f64| number.is_finite()).map(Value::Float)
            }
            _ => return Err(self.unexpected("a number")),
        };
        self.next()?;
        value.ok_or_else(|| ErrorKind::InvalidValue("the number is out of range".to_owned()).at(self.since(start)))
    }

    /// Returns the span from byte `start` to the end of the last consumed token.
    pub(super) fn since(&self, start: usize) -> Span {
        Span {
            start,
            end: self.last.end,
        }
    }

    fn array(&mut self, depth: usize) -> Result<Value, Error> {
        self.next()?;
        let mut items = Vec::new();
        while !self.eat_mark(']')? {
            items.push(self.value(depth + 1)?);
            if !self.eat_mark(',')? && self.peek()?.0 != Token::Mark(']') {
                return Err(self.unexpected("`,` or `]`"));
            }
        }
        Ok(Value::Array(items))
    }

    fn object(&mut self, depth: usize) -> Result<Object, Error> {
        self.next()?;
        let mut fields = Object::new();
        while !self.eat_mark('}')? {
            let name = self.field()?;
            let span = self.last;
            self.expect_mark(':')?;
            let value = self.value(depth + 1)?;
            if fields.is_empty() {
                // Towards the script's size limit, a non-empty object counts as `VALUES_PER_OBJECT` values. Add one
                // less, because `Self::value` has already counted the object as one value.
                self.grow(ScriptSize::values(VALUES_PER_OBJECT - 1), span)?;
            }
            match fields.entry(name) {
                Entry::Vacant(free) => free.insert(value),
                Entry::Occupied(taken) => return Err(ErrorKind::DuplicateField(taken.key().clone()).at(span)),
            };
            if !self.eat_mark(',')? && self.peek()?.0 != Token::Mark('}') {
                return Err(self.unexpected("`,` or `}`"));
            }
        }
        Ok(fields)
    }

    /// Parses a field name: any word (even a reserved word), a string, or a name in backticks.
    pub(super) fn field(&mut self) -> Result<String, Error> {
        let name = match &self.peek()?.0 {
            Token::Word(word) | Token::Name(word) => (*word).to_owned(),
            Token::String(text) => text.clone(),
            _ => return Err(self.unexpected("a field's name")),
        };
        self.next()?;
        self.grow(ScriptSize::written(&name), self.last)?;
        Ok(name)
    }

    /// Parses a value that must be an object, and returns its fields.
    pub(super) fn fields(&mut self) -> Result<Object, Error> {
        match self.spanned()? {
            (Value::Object(fields), _) => Ok(fields),
            other => Err(wrong("an object", &other)),
        }
    }

    pub(super) fn string(&mut self) -> Result<String, Error> {
        match self.spanned()? {
            (Value::String(text), _) => Ok(text),
            other => Err(wrong("a string", &other)),
        }
    }

    pub(super) fn duration(&mut self) -> Result<Duration, Error> {
        match self.spanned()? {
            (Value::Duration(duration), _) => Ok(duration),
            other => Err(wrong("a duration (such as 10s or 7d)", &other)),
        }
    }

    /// Parses an integer from `min` to `max`. That range must fit into `N`.
    pub(super) fn count<N: TryFrom<u64>>(&mut self, min: u64, max: u64) -> Result<N, Error> {
        whole_number(&self.spanned()?, min, max)
    }

    /// Parses a literal or a parameter, and returns the value with its span in the script.
    pub(super) fn spanned(&mut self) -> Result<(Value, Span), Error> {
        let start = self.peek()?.1.start;
        let value = self.value(0)?;
        Ok((value, self.since(start)))
    }
}

/// Converts a parsed value to an integer from `min` to `max`. That range must fit into `N`.
pub(super) fn whole_number<N: TryFrom<u64>>(found: &(Value, Span), min: u64, max: u64) -> Result<N, Error> {
    let (Value::Int(number), span) = found else {
        return Err(wrong("a whole number", found));
    };
    let within = u64::try_from(*number)
        .ok()
        .filter(|number| (min..=max).contains(number));
    within.and_then(|number| N::try_from(number).ok()).ok_or_else(|| {
        let message = match max {
            MAX_INT => format!("{number} is less than {min}"),
            _ => format!("{number} is not between {min} and {max}"),
        };
        ErrorKind::InvalidValue(message).at(*span)
    })
}

/// The error for a value of the wrong type.
pub(super) fn wrong(expected: &str, (value, span): &(Value, Span)) -> Error {
    ErrorKind::UnexpectedToken {
        expected: expected.to_owned(),
        found: value.kind().to_owned(),
    }
    .at(*span)
}

/// The largest TessariQL integer. Callers pass it as `max` if a number has no upper bound.
pub(super) const MAX_INT: u64 = i64::MAX as u64;

/// Depth of the nested arrays and objects in a value.
fn nesting(value: &Value) -> usize {
    let within = match value {
        Value::Array(items) => items.iter().map(nesting).max(),
        Value::Object(fields) => fields.values().map(nesting).max(),
        _ => None,
    };
    within.map_or(0, |deepest| deepest + 1)
}
