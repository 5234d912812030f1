//! The cost of a query follows its window and its input.
