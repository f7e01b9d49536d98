//! Rules for the source tree: [`layers`] has the allowed dependencies between modules, [`licenses`] those of all crates.
//! [`ci`] checks that a script runs each test.

mod ci;
mod layers;
mod licenses;
