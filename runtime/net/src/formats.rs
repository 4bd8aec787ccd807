//! Lets each feature list the types that it stores or sends to other nodes, without making those types public.
//!
//! A feature lists them in a function `visit_formats`. The tests in `tests/golden` compare their encodings with those
//! of earlier feature levels. A name identifies the samples in the golden files, so it must not change.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// A type whose encoding is defined by serde.
pub trait Format: Serialize + DeserializeOwned + 'static {}

impl<T: Serialize + DeserializeOwned + 'static> Format for T {}

/// Receives the formats of a feature.
pub trait FormatVisitor {
    /// Receives an enum of node RPC requests. Each variant also needs a call of [`Self::response`].
    fn requests<T: Format>(&mut self, name: &str);
    /// Receives the response type of the node RPC whose variant is named `method`.
    fn response<T: Format>(&mut self, method: &str);
    /// Receives a type that is encoded as JSON.
    fn json<T: Format>(&mut self, name: &str);
    /// Receives a type that is encoded with postcard.
    fn postcard<T: Format>(&mut self, name: &str);
    /// Receives the output of a hand-written encoder for a fixed input.
    fn bytes(&mut self, name: &str, example: Vec<u8>);
}
