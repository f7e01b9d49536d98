//! Rules for the source tree: [`layers`] has the allowed dependencies between modules, [`licenses`] those of all crates.

mod layers;
mod licenses;
