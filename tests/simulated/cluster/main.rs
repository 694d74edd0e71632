//! Tests of client connections on a cluster in one thread.

mod binary_order;
mod caches;
mod progress;
mod refusals;
mod round_trips;
mod scripts;
mod seeded;
mod text_order;
mod waiting_commands;
