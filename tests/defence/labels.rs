//! Attributes of spans cannot break or forge the labels of generated metrics.
