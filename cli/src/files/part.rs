//! The objects and messages in a file of traces, and their positions, for error messages.

use std::{fmt, sync::Arc};

use bytes::Bytes;

/// A JSON object or a protobuf message.
#[derive(Debug, PartialEq)]
pub(super) struct FilePart {
    /// The text or the bytes of the part.
    pub bytes: Bytes,
    /// The position at which the part begins.
    pub position: Position,
}

/// A place where something is wrong.
#[derive(Debug, PartialEq)]
pub(super) struct Mistake {
    /// The position at which the mistake begins.
    pub position: Position,
    /// The mistake and its consequence.
    pub message: String,
}

/// Where a part of a file begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// A line of a text, from 1.
    Line(u64),
    /// A message in a file that may have several.
    Message {
        /// The number of the message in the file, from 1.
        number: u64,
        /// The offset of the message in the decompressed file, at the length in front of it.
        byte: u64,
    },
    /// The whole file is one part.
    Start,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => write!(f, ", line {line}"),
            Self::Message { number, byte } => write!(f, ", message {number} at byte {byte}"),
            Self::Start => Ok(()),
        }
    }
}

/// A place in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The file as it was named.
    pub file: Arc<str>,
    /// The position in the file.
    pub position: Position,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.file, self.position)
    }
}
