//! The model test, and the tests of the catalog that need its storage.
#![allow(clippy::unwrap_used, clippy::panic)]

mod catalog;
mod detectors;
mod exports;
mod leased_pauses;
mod losses;
mod seals;
mod second_copies;
mod sequences;
mod seven_years;
mod sorted_parts;
mod standbys;
mod take_overs;
mod upgrade;
mod verdicts;
mod volumes;
mod write_records;
mod years;
