//! Idle connections and readers that pause stop nobody else.

pub(super) mod calls;
mod idle;
mod readers;
mod unready;
