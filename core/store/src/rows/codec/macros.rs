//! The macros that assign the stored numbers of fields and variants. Never change or reuse such a number.
//!
//! A *field list* is `{ 1 uid, 2 channel }`, or `(1 any_name)` for a tuple. It must name every field. Fields after a
//! semicolon are not stored, and decode as their default. An optional `if |value| …` rejects invalid decoded values.

/// Expands a field list to a pattern that binds the fields, to their encoder, or to their decoder.
macro_rules! fields {
    (bind [$($path:tt)*] $({ $($tag:literal $field:ident),* $(,)? $(; $($unstored:ident),*)? })?) => {
        $($path)* $({ $($field,)* $($($unstored: _,)*)? })?
    };
    (bind [$($path:tt)*] ($($tag:literal $field:ident),*)) => { $($path)*($($field),*) };
    (put $out:ident $({ $($tag:literal $field:ident),* $(,)? $(; $($unstored:ident),*)? })?) => {{$(
        const _: () = assert!($crate::rows::codec::are_valid_tags(&[$($tag),*]), "field numbers must ascend from 1");
        $($crate::rows::codec::Field::put_field($field, $tag, $out);)*
    )?}};
    (put $out:ident ($($list:tt)*)) => { $crate::rows::codec::fields!(put $out { $($list)* }) };
    (get $r:ident [$($path:tt)*] $({ $($tag:literal $field:ident),* $(,)? $(; $($unstored:ident),*)? })?) => {
        $($path)* $({ $($field: $crate::rows::codec::Field::get_field($tag, $r)?,)*
            $($($unstored: Default::default(),)*)? })?
    };
    (get $r:ident [$($path:tt)*] ($($tag:literal $field:ident),*)) => {
        $($path)*($($crate::rows::codec::Field::get_field($tag, $r)?),*)
    };
}

/// Encodes a struct as a message: `message!(Logout { 1 device_flag, 2 at_ms });`.
macro_rules! message {
    ($name:ident $list:tt $(if $is_valid:expr)?) => {
        impl $crate::rows::codec::Value for $name {
            fn put_value(&self, _out: &mut alloc::vec::Vec<u8>) {
                let $crate::rows::codec::fields!(bind [Self] $list) = self;
                $crate::rows::codec::fields!(put _out $list);
            }

            fn get_value(_r: &mut $crate::rows::codec::Reader<'_>) -> $crate::rows::codec::Decoded<Self> {
                Some($crate::rows::codec::fields!(get _r [Self] $list))$(.filter($is_valid))?
                    .ok_or($crate::rows::CorruptRow)
            }
        }
    };
}

/// Like [`message`], and also implements `RowFormat`. Without a field list, the type must already have an encoding.
macro_rules! row {
    ($name:ident $($list:tt $(if $is_valid:expr)?)?) => {
        $($crate::rows::codec::message!($name $list $(if $is_valid)?);)?

        impl $crate::rows::RowFormat for $name {
            const FORMAT: u8 = $crate::rows::codec::FORMAT;

            fn encode_body(&self, out: &mut alloc::vec::Vec<u8>) {
                $crate::rows::codec::Value::put_value(self, out);
            }

            fn decode_body(r: &mut $crate::rows::RowReader) -> $crate::rows::codec::Decoded<Self> {
                $crate::rows::codec::Reader::new(&r.rest()).read_all($crate::rows::codec::Value::get_value)
            }
        }
    };
}

/// Encodes an enum as a `oneof` of messages: `oneof!(Change { 1 Clear, 2 Add(1 uid), 3 Move { 1 from, 2 to } });`.
macro_rules! oneof {
    ($name:ident {
        $($tag:literal $variant:ident $({ $($named:tt)* })? $(($($tuple:tt)*))?),* $(,)?
    } $(if $is_valid:expr)?) => {
        impl $crate::rows::codec::Oneof for $name {
            const TAGS: &[u16] = &[$($tag),*];

            fn tag(&self) -> u16 {
                const _: () = assert!($($tag > 0)&&*, "variant numbers start at 1");
                match self { $(Self::$variant { .. } => $tag,)* }
            }

            fn put_variant(&self, _out: &mut alloc::vec::Vec<u8>) {
                match self {$(
                    $crate::rows::codec::fields!(bind [Self::$variant] $({ $($named)* })? $(($($tuple)*))?) =>
                        $crate::rows::codec::fields!(put _out $({ $($named)* })? $(($($tuple)*))?),
                )*}
            }

            fn get_variant(tag: u16, _r: &mut $crate::rows::codec::Reader<'_>) -> $crate::rows::codec::Decoded<Self> {
                Some(match tag {
                    $($tag =>
                        $crate::rows::codec::fields!(get _r [Self::$variant] $({ $($named)* })? $(($($tuple)*))?),)*
                    _ => return Err($crate::rows::CorruptRow),
                })$(.filter($is_valid))?.ok_or($crate::rows::CorruptRow)
            }
        }

        impl $crate::rows::codec::Value for $name {
            fn put_value(&self, out: &mut alloc::vec::Vec<u8>) {
                use $crate::rows::codec::Oneof;
                $crate::rows::codec::put_tagged(self.tag(), Self::WIRE_TYPE, out, &|out| self.put_variant(out));
            }

            fn get_value(r: &mut $crate::rows::codec::Reader<'_>) -> $crate::rows::codec::Decoded<Self> {
                r.variant()
            }
        }
    };
}

/// Encodes a type as another one: `encode_as!(Epoch: u64, |epoch| epoch.0, |n| Some(Self(n)));`. `None` is invalid.
macro_rules! encode_as {
    ($name:ty: $stored:ty, |$value:ident| $put:expr, |$raw:pat_param| $get:expr) => {
        impl $crate::rows::codec::Value for $name {
            const WIRE_TYPE: prost::encoding::WireType = <$stored as $crate::rows::codec::Value>::WIRE_TYPE;

            fn put_value(&self, out: &mut alloc::vec::Vec<u8>) {
                let $value = self;
                <$stored as $crate::rows::codec::Value>::put_value(&$put, out);
            }

            fn get_value(r: &mut $crate::rows::codec::Reader<'_>) -> $crate::rows::codec::Decoded<Self> {
                let $raw = <$stored as $crate::rows::codec::Value>::get_value(r)?;
                $get.ok_or($crate::rows::CorruptRow)
            }
        }
    };
}

/// Encodes an enum without fields as a number: `enumeration!(ListKind { 0 Members, 1 Denied });`.
macro_rules! enumeration {
    ($name:ident { $($number:literal $variant:ident),* $(,)? }) => {
        $crate::rows::codec::encode_as!(
            $name: u64,
            |value| match value { $(Self::$variant => $number,)* },
            |number| match number { $($number => Some(Self::$variant),)* _ => None }
        );
    };
}

/// Implements the encoding in an `impl SlotCommand`. A [`message`] passes its type number: `command_type!(110);`. The
/// type numbers of a [`oneof`] are those of its variants: `command_type!();`.
macro_rules! command_type {
    ($kind:expr) => {
        fn kind(&self) -> u16 {
            $kind
        }

        fn put(&self, out: &mut alloc::vec::Vec<u8>) {
            $crate::rows::codec::Value::put_value(self, out);
        }

        fn get(kind: u16, r: &mut $crate::rows::RowReader) -> $crate::rows::codec::Decoded<Option<Self>> {
            use $crate::rows::codec::{Reader, Value};
            (kind == $kind).then(|| Reader::new(&r.rest()).read_all(Value::get_value)).transpose()
        }
    };
    () => {
        fn kind(&self) -> u16 {
            $crate::rows::codec::Oneof::tag(self)
        }

        fn put(&self, out: &mut alloc::vec::Vec<u8>) {
            $crate::rows::codec::Oneof::put_variant(self, out);
        }

        fn get(kind: u16, r: &mut $crate::rows::RowReader) -> $crate::rows::codec::Decoded<Option<Self>> {
            use $crate::rows::codec::{Oneof, Reader};
            let get = || Reader::new(&r.rest()).read_all(|r| Self::get_variant(kind, r));
            Self::TAGS.contains(&kind).then(get).transpose()
        }
    };
}

pub(crate) use {command_type, encode_as, enumeration, fields, message, oneof, row};
