//! Skein deletes only its own objects, and only when it is certain.
