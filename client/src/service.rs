//! An instance that stays registered while its program runs.
