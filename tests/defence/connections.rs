//! Idle connections and readers that pause stop nobody else.
