//! Declares counters and gauges together with their Prometheus names and HELP texts.

/// The current value of one counter or gauge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetricValue {
    /// The metric name, without the prefix `wukongim_` and the suffix `_total`.
    pub name: &'static str,
    /// The Prometheus HELP text.
    pub help: &'static str,
    /// The value.
    pub value: u64,
}

/// Declares a struct of `u64` counters or gauges. The name of a field is its metric name, and the doc comment of a
/// field is its HELP text.
#[macro_export]
macro_rules! counters {
    ($(#[$struct_doc:meta])* $counters:ident: $($(#[doc = $doc:literal])+ $name:ident,)*) => {
        $(#[$struct_doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct $counters { $($(#[doc = $doc])+ pub $name: u64,)* }

        impl $counters {
            /// Returns the name, HELP text and value of each field, in declaration order.
            pub fn iter(&self) -> impl Iterator<Item = $crate::counters::MetricValue> + use<> {
                [$($crate::counters::MetricValue {
                    name: stringify!($name),
                    help: concat!($($doc),+).trim_ascii_start(),
                    value: self.$name,
                },)*].into_iter()
            }

            /// Adds each field of `other` to the same field of `self`.
            pub const fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)*
            }
        }
    };
}
