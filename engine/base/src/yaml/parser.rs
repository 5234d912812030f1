//! A safe wrapper around the event parser of libyaml. Tempo and Prometheus use a port of the same
//! parser, so all three accept the same files.
//!
//! `libyaml-safer` 0.3 would need no `unsafe`, but its scanner panics if a file ends inside a block scalar
//! without a line break, and if a comma follows a tag.
#![allow(unsafe_code)]

use std::{ffi::CStr, mem::MaybeUninit, sync::Arc};

#[allow(clippy::unsafe_removed_from_name, reason = "every call is in an unsafe block anyway")]
use unsafe_libyaml as sys;

use super::{Position, ReadError};
use crate::error::{Error, Result};

/// The anchor and the tag that may precede a value.
pub(super) struct Properties {
    pub(super) anchor: Option<String>,
    pub(super) tag: Option<String>,
}

pub(super) enum Event {
    StreamStart,
    StreamEnd,
    DocumentStart,
    DocumentEnd,
    Alias(String),
    Scalar { text: Arc<str>, is_plain: bool, properties: Properties },
    SequenceStart(Properties),
    MappingStart(Properties),
    CollectionEnd,
}

pub(super) struct Parser<'text> {
    /// A raw pointer from a box, because the state points to itself.
    state: *mut sys::yaml_parser_t,
    pub(super) text: &'text str,
}

impl<'text> Parser<'text> {
    pub(super) fn new(text: &'text str) -> Result<Self> {
        let state = Box::into_raw(Box::<sys::yaml_parser_t>::new_zeroed()).cast();
        let parser = Self { state, text };
        // SAFETY: `state` is allocated, and does not move until `drop`. `text` outlives it.
        unsafe {
            if sys::yaml_parser_initialize(state).fail {
                return Err(Error::internal("failed to initialize the YAML parser"));
            }
            sys::yaml_parser_set_encoding(state, sys::YAML_UTF8_ENCODING);
            sys::yaml_parser_set_input_string(state, text.as_ptr(), text.len() as u64);
        }
        Ok(parser)
    }

    /// Returns the next event and its start. After the end or an error, that is `StreamEnd`.
    pub(super) fn next(&mut self) -> Result<(Event, Position), ReadError> {
        let mut event = MaybeUninit::<sys::yaml_event_t>::zeroed();
        let event = event.as_mut_ptr();
        // SAFETY: the state is initialized. A successful call initializes the event, whose
        // contents are copied before it is deleted.
        unsafe {
            if sys::yaml_parser_parse(self.state, event).fail {
                return Err(self.error());
            }
            let copied = (copy(&*event), position((*event).start_mark));
            sys::yaml_event_delete(event);
            Ok(copied)
        }
    }

    fn error(&self) -> ReadError {
        // SAFETY: the state is initialized, and its messages are static C strings or null.
        let (state, problem, context) = unsafe {
            let state = &*self.state;
            (state, string(state.problem.cast()), string(state.context.cast()))
        };
        let at = if state.error == sys::YAML_READER_ERROR {
            // A forbidden character has only an offset.
            let before = self.text.get(..state.problem_offset as usize).unwrap_or_default();
            let last = before.rsplit('\n').next().unwrap_or_default();
            let (line, column) = (before.matches('\n').count(), last.chars().count());
            Position { line: line as u32 + 1, column: column as u32 + 1 }
        } else {
            position(state.problem_mark)
        };
        let mut error = ReadError::new(problem.as_deref().unwrap_or("invalid YAML"), at);
        if let Some(context) = context {
            error.message += &format!(", {context}");
            let start = position(state.context_mark);
            if start != at {
                error.message += &format!(" at {start}");
            }
        }
        error
    }
}

impl Drop for Parser<'_> {
    fn drop(&mut self) {
        // SAFETY: the state is initialized or zeroed, and came from the box in `new`.
        unsafe {
            sys::yaml_parser_delete(self.state);
            drop(Box::from_raw(self.state.cast::<MaybeUninit<sys::yaml_parser_t>>()));
        }
    }
}

fn position(mark: sys::yaml_mark_t) -> Position {
    Position { line: mark.line as u32 + 1, column: mark.column as u32 + 1 }
}

/// # Safety
/// `pointer` is null or points to a C string.
unsafe fn string(pointer: *const u8) -> Option<String> {
    // SAFETY: see above.
    (!pointer.is_null()).then(|| unsafe { CStr::from_ptr(pointer.cast()) }.to_string_lossy().into())
}

/// # Safety
/// `event` comes from `yaml_parser_parse`, and has not been deleted.
unsafe fn copy(event: &sys::yaml_event_t) -> Event {
    // SAFETY: the type of the event says which field of the union is set.
    unsafe {
        let properties =
            |anchor: *mut u8, tag: *mut u8| Properties { anchor: string(anchor), tag: string(tag) };
        match event.type_ {
            sys::YAML_STREAM_START_EVENT => Event::StreamStart,
            sys::YAML_DOCUMENT_START_EVENT => Event::DocumentStart,
            sys::YAML_DOCUMENT_END_EVENT => Event::DocumentEnd,
            sys::YAML_ALIAS_EVENT => {
                Event::Alias(string(event.data.alias.anchor).unwrap_or_default())
            }
            sys::YAML_SCALAR_EVENT => {
                let scalar = &event.data.scalar;
                let bytes = std::slice::from_raw_parts(scalar.value, scalar.length as usize);
                Event::Scalar {
                    text: String::from_utf8_lossy(bytes).into(),
                    is_plain: scalar.style == sys::YAML_PLAIN_SCALAR_STYLE,
                    properties: properties(scalar.anchor, scalar.tag),
                }
            }
            sys::YAML_SEQUENCE_START_EVENT => {
                let start = &event.data.sequence_start;
                Event::SequenceStart(properties(start.anchor, start.tag))
            }
            sys::YAML_MAPPING_START_EVENT => {
                let start = &event.data.mapping_start;
                Event::MappingStart(properties(start.anchor, start.tag))
            }
            sys::YAML_SEQUENCE_END_EVENT | sys::YAML_MAPPING_END_EVENT => Event::CollectionEnd,
            _ => Event::StreamEnd,
        }
    }
}
