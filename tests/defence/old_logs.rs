//! A takeover and a stop are short, whatever the age of the log.
