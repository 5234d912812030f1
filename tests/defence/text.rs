//! The text of users stays text, and a client keeps no right that it has lost.
