//! An error on its way from a type to a format. It keeps its kind, because formats word and locate errors by
//! it.

use std::fmt::{self, Display};

use serde::de::{self, Expected, Unexpected};

use super::Names;

#[derive(Debug)]
pub(super) struct Error(Box<Kind>);

#[derive(Debug)]
enum Kind {
    /// The text of the format's own error, which its adapter keeps.
    Format(String),
    Custom(String),
    InvalidType(Found, String),
    InvalidValue(Found, String),
    InvalidLength(usize, String),
    UnknownVariant(String, Names),
    UnknownField(String, Names),
    MissingField(&'static str),
}

/// An owned `Unexpected`. serde_json has its own words for the first two.
#[derive(Debug)]
enum Found {
    Unit,
    Float(f64),
    Other(String),
}

impl Found {
    fn new(unexpected: Unexpected<'_>) -> Self {
        match unexpected {
            Unexpected::Unit => Self::Unit,
            Unexpected::Float(value) => Self::Float(value),
            other => Self::Other(other.to_string()),
        }
    }

    fn borrowed(&self) -> Unexpected<'_> {
        match self {
            Self::Unit => Unexpected::Unit,
            Self::Float(value) => Unexpected::Float(*value),
            Self::Other(text) => Unexpected::Other(text),
        }
    }
}

impl Error {
    pub(super) fn of_format(error: &dyn Display) -> Self {
        Self(Box::new(Kind::Format(error.to_string())))
    }

    /// `kept` is the format's last error. The type may have replaced it with its own.
    pub(super) fn into_format<E: de::Error>(self, kept: Option<E>) -> E {
        match (&*self.0, kept) {
            (Kind::Format(_), Some(original)) => original,
            _ => self.rebuilt(),
        }
    }

    fn rebuilt<E: de::Error>(&self) -> E {
        match &*self.0 {
            Kind::Format(text) | Kind::Custom(text) => E::custom(text),
            Kind::InvalidType(found, expected) => E::invalid_type(found.borrowed(), &expected.as_str()),
            Kind::InvalidValue(found, expected) => E::invalid_value(found.borrowed(), &expected.as_str()),
            Kind::InvalidLength(length, expected) => E::invalid_length(*length, &expected.as_str()),
            Kind::UnknownVariant(name, known) => E::unknown_variant(name, known),
            Kind::UnknownField(name, known) => E::unknown_field(name, known),
            Kind::MissingField(name) => E::missing_field(name),
        }
    }
}

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.rebuilt::<de::value::Error>().fmt(f)
    }
}

impl std::error::Error for Error {}

impl de::Error for Error {
    fn custom<T: Display>(message: T) -> Self {
        Self(Box::new(Kind::Custom(message.to_string())))
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self(Box::new(Kind::InvalidType(Found::new(found), expected.to_string())))
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self(Box::new(Kind::InvalidValue(Found::new(found), expected.to_string())))
    }

    fn invalid_length(length: usize, expected: &dyn Expected) -> Self {
        Self(Box::new(Kind::InvalidLength(length, expected.to_string())))
    }

    fn unknown_variant(name: &str, known: Names) -> Self {
        Self(Box::new(Kind::UnknownVariant(name.to_owned(), known)))
    }

    fn unknown_field(name: &str, known: Names) -> Self {
        Self(Box::new(Kind::UnknownField(name.to_owned(), known)))
    }

    fn missing_field(name: &'static str) -> Self {
        Self(Box::new(Kind::MissingField(name)))
    }
}
