//! The process stays within its memory, whatever senders and the store do.
