//! The description of one setting, and the macro that turns the declarations in `settings.rs` into a struct and a list
//! of such descriptions.

use super::formats::Format;
use anyhow::{Context as _, Result};
use clap::{Arg, ArgAction, ValueHint};
use wukong_hooks::webhook::mask_url;

/// Maximum width of a description in `--help`. clap indents descriptions by 10 columns, so a line has at most 100
/// columns.
const HELP_WIDTH: usize = 90;

/// Defines the struct `Settings` with one field per setting, and the list `SPECS` with one [`Spec`] per setting.
macro_rules! settings {
    ($($heading:literal {$(
        $(#[doc = $doc:literal])+
        $name:ident: $type:ty = $key:literal, $format:expr $(, $modifier:ident($($value:expr)?))*;
    )+})+) => {
        /// The values of all settings. It is deserialized from a map of each field name to its values as text, so that
        /// a token such as `007` or `true` is never mistaken for a number or a boolean.
        pub struct Settings {
            $($($(#[doc = $doc])+ pub $name: $type,)+)+
        }

        impl<'de> serde::Deserialize<'de> for Settings {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let texts = std::collections::BTreeMap::<String, Vec<String>>::deserialize(deserializer)?;
                Ok(Self {$($(
                    $name: $crate::cli::spec::parse_field($key, $format, texts.get(stringify!($name)))
                        .map_err(<D::Error as serde::de::Error>::custom)?,
                )+)+})
            }
        }

        /// The descriptions of all settings, in the order of their declarations.
        pub static SPECS: std::sync::LazyLock<Vec<Spec>> = std::sync::LazyLock::new(|| vec![$($(
            Spec::new::<$type, _>($heading, concat!($($doc),+), stringify!($name), $key, $format)
                $(.$modifier($($value)?))*,
        )+)+]);
    };
}
pub(super) use settings;

/// The type of a field that holds exactly one, at most one, or any number of values of type `T`.
pub trait Field<T>: Sized {
    /// `true` if the field takes several values.
    const IS_LIST: bool = false;

    /// Returns `None` if the field needs a value and `values` is empty.
    fn from_values(values: Vec<T>) -> Option<Self>;
}

impl<T> Field<T> for T {
    fn from_values(mut values: Vec<T>) -> Option<Self> {
        values.pop()
    }
}

impl<T> Field<T> for Option<T> {
    fn from_values(mut values: Vec<T>) -> Option<Self> {
        Some(values.pop())
    }
}

impl<T> Field<T> for Vec<T> {
    const IS_LIST: bool = true;

    fn from_values(values: Vec<T>) -> Option<Self> {
        Some(values)
    }
}

/// Parses the values of the setting `key`. `texts` is `None` if the setting is not set and has no default.
pub fn parse_field<F: Field<T>, T>(key: &str, format: Format<T>, texts: Option<&Vec<String>>) -> Result<F> {
    let values = texts.into_iter().flatten().map(|text| format.1(text)).collect::<Result<_>>()?;
    F::from_values(values).with_context(|| format!("{key} has no value"))
}

/// A function that returns an error if its argument is not a valid value of a setting.
type Validator = Box<dyn Fn(&str) -> Result<()> + Send + Sync>;

/// The description of one setting.
pub struct Spec {
    /// The heading under which the help and the documents list the setting.
    pub heading: &'static str,
    /// The doc comment of the declaration.
    pub doc: &'static str,
    /// The name of the field in `Settings`.
    pub name: &'static str,
    /// The flag, without the leading dashes.
    pub flag: String,
    /// The dotted key in the configuration file, such as `external.ip`.
    pub key: &'static str,
    /// The placeholder for a value, such as `HOST:PORT`.
    pub value_name: &'static str,
    /// Checks one value.
    pub validate: Validator,
    /// `true` if the setting takes several values.
    pub is_list: bool,
    /// The character that separates several values in one text. `None` if a text is always one value.
    pub delimiter: Option<char>,
    /// The default value as text, if there is a fixed one.
    pub default: Option<String>,
    /// The behavior if the setting has no value and no fixed default.
    pub unset: Option<&'static str>,
    /// A valid value, for a setting without a fixed default.
    pub example: Option<&'static str>,
    /// `true` if SIGHUP applies a new value.
    pub is_reloadable: bool,
    /// Returns a value in the form in which it may be printed, which is without its secret parts.
    pub mask: fn(&str) -> String,
    summary: Option<&'static str>,
    alias: Option<&'static str>,
    is_hidden: bool,
}

impl Spec {
    /// Describes the field `name` of type `F`.
    pub fn new<F: Field<T>, T: 'static>(
        heading: &'static str,
        doc: &'static str,
        name: &'static str,
        key: &'static str,
        Format(value_name, parse): Format<T>,
    ) -> Self {
        Self {
            heading,
            doc: doc.trim(),
            name,
            flag: name.replace('_', "-"),
            key,
            value_name,
            validate: Box::new(move |text| parse(text).map(drop)),
            is_list: F::IS_LIST,
            delimiter: F::IS_LIST.then_some(','),
            default: None,
            unset: None,
            example: None,
            is_reloadable: false,
            mask: str::to_owned,
            summary: None,
            alias: None,
            is_hidden: false,
        }
    }

    /// Sets the default value.
    pub fn default(self, value: impl ToString) -> Self {
        Self { default: Some(value.to_string()), ..self }
    }

    /// Describes the behavior if the setting has no value.
    pub fn unset(self, behavior: &'static str) -> Self {
        Self { unset: Some(behavior), ..self }
    }

    /// Sets the value that the help and the sample file show. Each setting needs a default or an example.
    pub fn example(self, value: &'static str) -> Self {
        Self { example: Some(value), ..self }
    }

    /// Separates the values of a list with `delimiter` instead of a comma.
    pub fn delimiter(self, delimiter: char) -> Self {
        Self { delimiter: Some(delimiter), ..self }
    }

    /// Masks the value in all output. A list of secrets has no delimiter, because a secret may contain any character.
    pub fn secret(self) -> Self {
        Self { mask: |_| "***".to_owned(), delimiter: None, ..self }
    }

    /// Masks the password and the query of a URL in all output.
    pub fn secret_url(self) -> Self {
        Self { mask: mask_url, ..self }
    }

    /// Marks a setting that `reload.rs` applies to a running server.
    pub fn reloadable(self) -> Self {
        Self { is_reloadable: true, ..self }
    }

    /// Lists the flag in `-h` with this line. `-h` must fit on one screen.
    pub fn summary(self, line: &'static str) -> Self {
        Self { summary: Some(line), ..self }
    }

    /// Adds a second name for the flag.
    pub fn alias(self, flag: &'static str) -> Self {
        Self { alias: Some(flag), ..self }
    }

    /// Omits the flag from `--help`.
    pub fn hidden(self) -> Self {
        Self { is_hidden: true, ..self }
    }

    /// Splits `text` into the values that it contains.
    pub fn split(&self, text: &str) -> Vec<String> {
        text.split(|c| Some(c) == self.delimiter).map(str::to_owned).collect()
    }

    /// Returns the flag. It has no default and reads no variable, so clap reports only what is on the command line.
    pub fn to_arg(&'static self) -> Arg {
        let is_switch = self.value_name == "BOOL";
        let short_help = match (self.summary, &self.default) {
            (Some(summary), Some(default)) if !is_switch => format!("{summary} [default: {default}]"),
            (Some(summary), _) => summary.to_owned(),
            // Shell completions show this text.
            (None, _) => self.doc.split(". ").next().unwrap_or_default().to_owned(),
        };
        let arg = Arg::new(self.name)
            .long(self.flag.as_str())
            .aliases(self.alias)
            .value_name(self.value_name)
            .action(if self.is_list { ArgAction::Append } else { ArgAction::Set })
            .help_heading(self.heading)
            .help(short_help)
            .long_help(self.long_help())
            .hide_short_help(self.summary.is_none())
            .hide(self.is_hidden);
        match self.value_name {
            "BOOL" => arg.num_args(0..=1).require_equals(true).default_missing_value("true"),
            "FILE" | "DIR" => arg.value_hint(ValueHint::AnyPath),
            _ => arg,
        }
    }

    fn long_help(&self) -> String {
        let description = self.doc.split(' ').chain(self.is_list.then_some("Repeatable."));
        let details = [
            self.default.as_deref().or(self.unset).map(|default| format!("[default: {default}]")),
            self.example.map(|example| format!("[example: {example}]")),
            Some(format!("[env: {}]", env_var(self.key))),
            Some(format!("[key: {}]", self.key)),
        ];
        // A list that is longer than a line may wrap after each comma.
        let details =
            details.iter().flatten().flat_map(|text| text.split_inclusive(|c| c == ',' && text.len() > HELP_WIDTH));
        [wrap(description, HELP_WIDTH), wrap(details, HELP_WIDTH)].concat().join("\n")
    }
}

/// Returns the environment variable of a key, such as `WK_EXTERNAL_IP` for `external.ip`.
pub fn env_var(key: &str) -> String {
    format!("WK_{}", key.to_uppercase().replace('.', "_"))
}

/// Joins `words` with spaces into lines of at most `width` columns.
pub fn wrap<'a>(words: impl Iterator<Item = &'a str>, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= width => line.extend([" ", word]),
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}
