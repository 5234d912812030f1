//! No SQL statement ends the process or keeps its threads and memory.
