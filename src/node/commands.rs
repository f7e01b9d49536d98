//! The commands that work on the data directory of a stopped node.

pub(super) mod check;
pub(super) mod give_up;
pub(super) mod recover;
pub(super) mod script;
