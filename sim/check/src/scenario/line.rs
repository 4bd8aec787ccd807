//! Parsing and formatting of scenario lines, which consist of a keyword and `key=value` pairs. A scenario is the
//! complete input of a simulation run.
//!
//! An omitted key has its default value, and formatting omits keys that have their default value.

use super::{PopulationKind, RecoveryLength, Size};
use crate::clock::{MS, SEC, US};
use anyhow::{Result, anyhow};

/// A duration in nanoseconds, written with a unit: `3s`, `20ms`, `5us` or `7ns`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Nanos(pub u64);

/// A type that can be the value of a `key=value` pair.
pub trait Value: Sized {
    /// Parses the text after the `=`.
    ///
    /// # Errors
    ///
    /// Returns an error that describes why `word` is invalid.
    fn parse(word: &str) -> Result<Self>;
    /// Formats the value so that [`Self::parse`] accepts it.
    fn show(&self) -> String;
}

macro_rules! numbers {
    ($($t:ty)*) => { $(
        impl Value for $t {
            fn parse(word: &str) -> Result<Self> {
                let number = match word.strip_prefix("0x") {
                    Some(hex) => <$t>::from_str_radix(hex, 16),
                    None => word.parse(),
                };
                number.map_err(|e| anyhow!("invalid number `{word}`: {e}"))
            }
            fn show(&self) -> String {
                self.to_string()
            }
        }
    )* };
}
numbers!(u8 u16 u32 u64 i64);

/// The page size for the server's paged operations, which process a long list in steps. The page size is the number of
/// items per step. `None`, written `default`, keeps the production page size of each operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageSize(pub Option<u32>);

impl Value for PageSize {
    fn parse(word: &str) -> Result<Self> {
        if word == "default" { Ok(Self(None)) } else { u32::parse(word).map(|size| Self(Some(size))) }
    }

    fn show(&self) -> String {
        self.0.map_or_else(|| "default".to_owned(), |size| size.to_string())
    }
}

const UNITS: [(&str, u64); 4] = [("ns", 1), ("us", US), ("ms", MS), ("s", SEC)];

impl Value for Nanos {
    fn parse(word: &str) -> Result<Self> {
        let invalid = || anyhow!("invalid duration `{word}`; expected a value such as 3s, 20ms, 5us or 7ns");
        let unit_start = word.find(|c: char| !c.is_ascii_digit()).ok_or_else(invalid)?;
        let (number, unit) = word.split_at(unit_start);
        let number: u64 = number.parse().map_err(|_| invalid())?;
        let (_, scale) = UNITS.iter().find(|(u, _)| *u == unit).ok_or_else(invalid)?;
        number.checked_mul(*scale).map(Self).ok_or_else(invalid)
    }

    fn show(&self) -> String {
        let (unit, scale) = UNITS
            .iter()
            .rev()
            .find(|(_, scale)| self.0 >= *scale && self.0.is_multiple_of(*scale))
            .unwrap_or(&UNITS[0]);
        format!("{}{unit}", self.0 / scale)
    }
}

// A range of durations in nanoseconds, written `1ms..20ms`.
impl Value for (u64, u64) {
    fn parse(word: &str) -> Result<Self> {
        let (a, b) = word
            .split_once("..")
            .ok_or_else(|| anyhow!("invalid range `{word}`; expected a value such as 1ms..20ms"))?;
        let a = Nanos::parse(a)?.0;
        let b = Nanos::parse(b)?.0;
        if a > b { Err(anyhow!("invalid range `{word}`: start is after end")) } else { Ok((a, b)) }
    }

    fn show(&self) -> String {
        format!("{}..{}", Nanos(self.0).show(), Nanos(self.1).show())
    }
}

/// Implements [`Value`] for types whose values are written as fixed words.
macro_rules! words {
    ($($t:ty: $($word:literal = $value:expr),+;)+) => { $(
        impl Value for $t {
            fn parse(word: &str) -> anyhow::Result<Self> {
                match word {
                    $($word => Ok($value),)+
                    _ => Err(anyhow::anyhow!("unknown value `{word}`; expected one of {}", [$($word),+].join(", "))),
                }
            }
            fn show(&self) -> String {
                match self {
                    $(v if *v == $value => $word,)+
                    _ => "?",
                }
                .to_owned()
            }
        }
    )+ };
}
pub(crate) use words;

words! {
    bool: "off" = false, "on" = true;
    Size: "0" = Size::Zero, "small" = Size::Small, "large" = Size::Large;
    RecoveryLength: "short" = RecoveryLength::Short, "long" = RecoveryLength::Long;
    PopulationKind:
        "chat" = PopulationKind::Chat,
        "hot-channel" = PopulationKind::HotChannel,
        "storm" = PopulationKind::Storm,
        "multi-device" = PopulationKind::MultiDevice,
        "abuse" = PopulationKind::Abuse;
}

/// The keys of one kind of scenario line. The `lines!` macro implements this trait.
pub trait Line: Default {
    /// Sets the fields that the `key=value` pairs in `words` name. Other fields are unchanged.
    ///
    /// # Errors
    ///
    /// Returns an error if a key is unknown or a value is invalid.
    fn read(&mut self, words: &[&str]) -> Result<()>;
    /// Formats the line: its keyword, followed by the keys that differ from their defaults.
    fn line(&self) -> String;
}

/// Parses `key=value` pairs into a line, using the defaults for omitted keys.
///
/// # Errors
///
/// Returns an error if a key is unknown or a value is invalid.
pub fn parse_fields<L: Line>(words: &[&str]) -> Result<L> {
    let mut line = L::default();
    line.read(words)?;
    Ok(line)
}

/// Defines a struct that implements [`Line`]. The name of each field is also its key in scenario files.
macro_rules! lines {
    ($(#[$doc:meta])* $name:ident $word:literal { $($(#[$fdoc:meta])* $field:ident: $t:ty = $default:expr,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $name { $($(#[$fdoc])* pub $field: $t,)* }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $default,)* }
            }
        }

        impl $crate::scenario::line::Line for $name {
            fn read(&mut self, words: &[&str]) -> anyhow::Result<()> {
                for word in words {
                    let (key, value) = word.split_once('=').unwrap_or((word, ""));
                    match key {
                        $(stringify!($field) => {
                            self.$field = $crate::scenario::line::Value::parse(value)
                                .map_err(|e| anyhow::anyhow!("{}: {key}: {e}", $word))?;
                        })*
                        _ => {
                            let known_keys = [$(stringify!($field)),*].join(", ");
                            anyhow::bail!("{}: unknown key `{key}`; expected one of {known_keys}", $word);
                        }
                    }
                }
                Ok(())
            }

            fn line(&self) -> String {
                let mut out = String::from($word);
                let default = Self::default();
                $(if self.$field != default.$field {
                    out.push_str(concat!(" ", stringify!($field), "="));
                    out.push_str(&$crate::scenario::line::Value::show(&self.$field));
                })*
                out
            }
        }
    };
}
pub(crate) use lines;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_use_largest_exact_unit() {
        for (ns, text) in
            [(0, "0ns"), (1_500, "1500ns"), (2_000, "2us"), (3_000_000_000, "3s"), (1_500_000_000, "1500ms")]
        {
            assert_eq!(Nanos(ns).show(), text);
            assert_eq!(Nanos::parse(text).ok(), Some(Nanos(ns)));
        }
        assert!(Nanos::parse("5").is_err() && Nanos::parse("s").is_err() && Nanos::parse("1h").is_err());
    }
}
