//! What a client sends, cut into documents.

use alloc::vec::Vec;

use bytes::Bytes;

use super::read::read;
use super::{DEPTH_MAX, Document, ErrorKind, RequestError};
use crate::text::Text;

/// Stands between two messages that wait (RFC 7464): no JSON text holds this byte, so a client that sends it ends its message there.
const SEPARATOR: u8 = 0x1E;

/// Cuts received bytes into documents: a stream that is cut anywhere (TCP), or messages none of whose documents goes on in the
/// next (WebSocket). `feed` a chunk, then call `next` until it returns `None`.
///
/// A document that lies within one chunk shares its memory. With nothing buffered the decoder owns no heap memory.
#[derive(Clone, Debug)]
pub struct Decoder {
    message_framed: bool,
    scanner: Scanner,
    /// The beginning of a document whose chunk ended; only of a stream.
    partial: Vec<u8>,
    /// What follows `partial`: the unread part of a chunk.
    chunk: Bytes,
    /// What follows `chunk`.
    backlog: Vec<u8>,
}

/// Where within a document the bytes have come to.
#[derive(Clone, Copy, Debug, Default)]
struct Scanner {
    depth: usize,
    quoted: bool,
    escaped: bool,
}

enum ScanResult {
    /// The document ends before this byte.
    End(usize),
    /// The message ends before this byte.
    Separator(usize),
    TooDeep,
    Incomplete,
}

impl Scanner {
    /// Looks for the end of the document.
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
                    // What begins a document opens it, so this is never the first.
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
    /// A decoder of messages (each fed chunk is a whole one), or of a stream.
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

    /// Bytes fed and not yet returned as documents.
    #[must_use]
    pub fn buffered(&self) -> usize {
        self.partial.len() + self.chunk.len() + self.backlog.len()
    }

    /// Appends received bytes. Copies only if earlier bytes still wait.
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

    /// The next document; none if more bytes are needed. After a refusal the decoder goes on with the next document, or with the
    /// next message if it cannot be told where the document ends; of a stream the rest is then lost.
    ///
    /// # Errors
    /// The document cannot be acted on.
    #[allow(clippy::should_implement_trait, reason = "an iterator would have to end, this one resumes after `feed`")]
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

    /// Skips what stands between documents. False: nothing is left of the chunk.
    fn skip_to_document(&mut self) -> Result<bool, RequestError> {
        let message_framed = self.message_framed;
        let is_separator = |b: &u8| matches!(b, b' ' | b'\t' | b'\n' | b'\r') || message_framed && *b == SEPARATOR;
        let skip = self.chunk.iter().take_while(|b| is_separator(b)).count();
        let _ = self.chunk.split_to(skip);
        match self.chunk.first() {
            None => {
                self.chunk = Bytes::new();
                Ok(false)
            }
            Some(b'{' | b'[') => Ok(true),
            Some(_) => Err(self.drop_message(error_without_id(ErrorKind::Syntax))),
        }
    }

    /// What was gathered and this much of the chunk; what follows begins another document.
    fn take(&mut self, len: usize) -> Bytes {
        self.scanner = Scanner::default();
        let mut head = self.chunk.split_to(len);
        if !self.partial.is_empty() {
            let mut whole = core::mem::take(&mut self.partial);
            whole.extend_from_slice(&head);
            head = Bytes::from(whole);
        }
        if self.chunk.is_empty() {
            self.chunk = Bytes::new();
        }
        head
    }

    /// The rest of the message cannot be read either.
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
