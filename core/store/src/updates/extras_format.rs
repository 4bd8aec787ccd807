//! The postcard format of [`Record::extras`](crate::Record::extras).
//!
//! At feature level 1, the field is an `Option`. The first two variants of [`Format`] have the same encoding, so only a
//! record with a [`Revision`] needs a higher level.

use super::Revision;
use crate::record::Extras;
use alloc::sync::Arc;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Serialize, Deserialize)]
enum Format<E> {
    None,
    Some(E),
    Revised(E, Revision),
}

pub fn serialize<S: Serializer>(extras: &Option<Arc<Extras>>, serializer: S) -> Result<S::Ok, S::Error> {
    let format = match extras.as_deref() {
        None => Format::None,
        Some(extras) => extras.revision.map_or(Format::Some(extras), |revision| Format::Revised(extras, revision)),
    };
    format.serialize(serializer)
}

pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Arc<Extras>>, D::Error> {
    Ok(match Format::<Extras>::deserialize(deserializer)? {
        Format::None => None,
        Format::Some(extras) => Some(Arc::new(extras)),
        Format::Revised(extras, revision) => Some(Arc::new(Extras { revision: Some(revision), ..extras })),
    })
}
