//! The macros that turn the lists in `keys.rs` into types.

/// Defines an enum, and a `From` conversion for each variant that wraps the key of a subsystem.
macro_rules! key_enum {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident $(($key:ty))?,)* }) => {
        $(#[$meta])*
        pub enum $name { $($(#[$doc])* $variant $(($key))?,)* }

        $($(impl From<$key> for $name {
            fn from(key: $key) -> Self {
                Self::$variant(key)
            }
        })?)*
    };
}

/// Defines `Counters`, with one field for each group of counters.
macro_rules! counter_groups {
    ($($group:ident: $type:ty,)*) => {
        /// The monotonic event counts of one shard since it started.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Counters {
            $(#[doc = concat!("The `", stringify!($group), "` counters.")] pub $group: $type,)*
            /// The counts of `cover!`, by name. They are not metrics, and are empty without debug assertions.
            pub coverage_points: alloc::collections::BTreeMap<&'static str, u64>,
        }

        impl Counters {
            /// Returns the name, HELP text and value of each counter.
            pub fn iter(&self) -> impl Iterator<Item = $crate::counters::MetricValue> + use<> {
                [$(self.$group.iter().collect::<alloc::vec::Vec<_>>(),)*].into_iter().flatten()
            }

            /// Adds the counts of `other`, except its coverage points.
            pub const fn add(&mut self, other: &Self) {
                $(self.$group.add(&other.$group);)*
            }
        }
    };
}

pub(super) use {counter_groups, key_enum};
