//! A cluster answers exactly, and only with members that share its store.
