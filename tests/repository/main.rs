//! Rules for the source tree: [`layers`] has the allowed dependencies between modules.
//! [`ci`] checks that a script runs each test, and [`json_formats`] that stored JSON stays readable.
//! [`upgrade`] checks that the example of a format change still applies, and [`tidy`] checks words and line widths.

mod ci;
mod json_formats;
mod layers;
mod tidy;
mod upgrade;
