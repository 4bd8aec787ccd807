//! Splits the bytes from a JSON-RPC client into *documents* (top-level JSON values). The `read` module parses each
//! document.
//!
//! In this module, *message* always means a WebSocket message.

use alloc::vec::Vec;

use bytes::Bytes;

use super::read::read;
use super::{DEPTH_MAX, Document, ErrorKind, RequestError};
use crate::text::Text;

/// The ASCII record separator (as in RFC 7464), which the decoder inserts between buffered WebSocket messages. Valid
/// JSON never contains this byte. If a WebSocket client sends it, the decoder treats it as the end of a message.
const SEPARATOR: u8 = 0x1E;

/// An incremental decoder for the documents from a JSON-RPC client.
///
/// The input is either a byte stream that may be split anywhere (TCP), or a sequence of messages (WebSocket). A
/// document cannot span messages. Call [`feed`](Self::feed) with a chunk, then call [`next`](Self::next) until it
/// returns `None`.
///
/// A document that lies within one chunk shares the chunk's memory. The decoder holds no heap memory while nothing is
/// buffered.
#[derive(Clone, Debug)]
pub struct Decoder {
    /// Whether each chunk is a complete WebSocket message, rather than a part of a byte stream.
    message_framed: bool,
    scanner: Scanner,
    /// The start of a document that spans chunks. Always empty if `message_framed` is set.
    partial: Vec<u8>,
    /// The unread part of the current chunk, which follows `partial` in the input.
    chunk: Bytes,
    /// Bytes that were fed before `chunk` was fully read. They follow `chunk` in the input.
    backlog: Vec<u8>,
}

/// Finds the end of a document by tracking brackets and strings, without validating the JSON.
#[derive(Clone, Copy, Debug, Default)]
struct Scanner {
    /// The number of open objects and arrays. 0 between documents.
    depth: usize,
    /// Whether the scanner is inside a string.
    quoted: bool,
    /// Whether the previous byte started an escape sequence.
    escaped: bool,
}

enum ScanResult {
    /// The document is complete. The offset is that of the first byte after it.
    End(usize),
    /// A `SEPARATOR` at this offset ends the message before the document is complete.
    Separator(usize),
    TooDeep,
    Incomplete,
}

impl Scanner {
    /// Scans `bytes` for the end of the current document, continuing from the previous call.
    fn scan(&mut self, bytes: &[u8], message_framed: bool) -> ScanResult {
        for (at, byte) in bytes.iter().enumerate() {
            match byte {
                &SEPARATOR if message_framed => return ScanResult::Separator(at),
                _ if self.escaped => self.escaped = false,
                b'\\' if self.quoted => self.escaped = true,
                b'"' => self.quoted = !self.quoted,
                _ if self.quoted => {}
                b'{' | b'[' if self.depth == DEPTH_MAX => return ScanResult::TooDeep,
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => {
                    // A document starts with an opening bracket, so `depth` is at least 1 here.
                    self.depth = self.depth.saturating_sub(1);
                    if self.depth == 0 {
                        return ScanResult::End(at + 1);
                    }
                }
                _ => {}
            }
        }
        ScanResult::Incomplete
    }
}

impl Decoder {
    /// Creates a decoder. If `message_framed` is `true`, each chunk must be a complete WebSocket message. Otherwise the
    /// chunks form a byte stream.
    #[must_use]
    pub fn new(message_framed: bool) -> Decoder {
        Decoder {
            message_framed,
            scanner: Scanner::default(),
            partial: Vec::new(),
            chunk: Bytes::new(),
            backlog: Vec::new(),
        }
    }

    /// Returns the number of bytes that were fed but not yet returned as documents.
    #[must_use]
    pub fn buffered(&self) -> usize {
        self.partial.len() + self.chunk.len() + self.backlog.len()
    }

    /// Appends received bytes to the input. The bytes are copied only if earlier input is still waiting for `next`.
    pub fn feed(&mut self, bytes: Bytes) {
        if self.chunk.is_empty() && self.backlog.is_empty() {
            self.chunk = bytes;
            return;
        }
        if self.message_framed {
            self.backlog.push(SEPARATOR);
        }
        self.backlog.extend_from_slice(&bytes);
    }

    /// Returns the next document, or `None` if more bytes are needed.
    ///
    /// # Errors
    ///
    /// Returns a [`RequestError`] if the document is invalid. The next call normally continues with the following
    /// document. The exceptions are a syntax error and nesting that is too deep, because the end of the document is
    /// then unknown. In these cases the decoder drops the rest of the WebSocket message, or all buffered bytes of a
    /// byte stream.
    #[allow(clippy::should_implement_trait, reason = "unlike an iterator, the decoder resumes after `feed`")]
    pub fn next(&mut self) -> Result<Option<Document>, RequestError> {
        loop {
            if self.chunk.is_empty() {
                self.chunk = Bytes::from(core::mem::take(&mut self.backlog));
                if self.chunk.is_empty() {
                    return Ok(None);
                }
            }
            if self.scanner.depth == 0 && !self.skip_to_document()? {
                continue;
            }
            match self.scanner.scan(&self.chunk, self.message_framed) {
                ScanResult::End(len) => {
                    let document = self.take(len);
                    return match read(&document) {
                        Err(error) if error.kind == ErrorKind::Syntax => Err(self.drop_message(error)),
                        result => result.map(Some),
                    };
                }
                ScanResult::TooDeep => return Err(self.drop_message(error_without_id(ErrorKind::TooDeep))),
                ScanResult::Separator(at) => {
                    self.take(at);
                    return Err(error_without_id(ErrorKind::Truncated));
                }
                ScanResult::Incomplete if self.message_framed => {
                    self.take(self.chunk.len());
                    return Err(error_without_id(ErrorKind::Truncated));
                }
                ScanResult::Incomplete => {
                    self.partial.extend_from_slice(&self.chunk);
                    self.chunk = Bytes::new();
                }
            }
        }
    }

    /// Skips whitespace and separators up to the start of a document. Returns `false` if that exhausts the chunk, and a
    /// syntax error if the next byte is not `{` or `[`.
    fn skip_to_document(&mut self) -> Result<bool, RequestError> {
        let message_framed = self.message_framed;
        let is_skippable = |b: &u8| matches!(b, b' ' | b'\t' | b'\n' | b'\r') || message_framed && *b == SEPARATOR;
        let skip = self.chunk.iter().take_while(|b| is_skippable(b)).count();
        let _ = self.chunk.split_to(skip);
        match self.chunk.first() {
            None => {
                // Replace the empty slice, which would keep the chunk's memory alive.
                self.chunk = Bytes::new();
                Ok(false)
            }
            Some(b'{' | b'[') => Ok(true),
            Some(_) => Err(self.drop_message(error_without_id(ErrorKind::Syntax))),
        }
    }

    /// Removes and returns `partial` plus the first `len` bytes of the chunk, and resets the scanner for the next
    /// document.
    fn take(&mut self, len: usize) -> Bytes {
        self.scanner = Scanner::default();
        let mut head = self.chunk.split_to(len);
        if !self.partial.is_empty() {
            let mut whole = core::mem::take(&mut self.partial);
            whole.extend_from_slice(&head);
            head = Bytes::from(whole);
        }
        if self.chunk.is_empty() {
            // Replace the empty slice, which would keep the chunk's memory alive.
            self.chunk = Bytes::new();
        }
        head
    }

    /// Drops the rest of the current message, or all buffered bytes of a byte stream, and returns `error`.
    fn drop_message(&mut self, error: RequestError) -> RequestError {
        let end = if self.message_framed { self.chunk.iter().position(|b| *b == SEPARATOR) } else { None };
        self.take(end.unwrap_or(self.chunk.len()));
        if !self.message_framed {
            self.backlog = Vec::new();
        }
        error
    }
}

fn error_without_id(kind: ErrorKind) -> RequestError {
    RequestError { id: Text::EMPTY, kind }
}
