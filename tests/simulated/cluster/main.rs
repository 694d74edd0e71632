//! Directed and seeded tests on the cluster in one thread. Each module tests one subject.

mod ages;
mod binary_order;
mod cache_hits;
mod caches;
mod cold_reads;
mod commands_to_any_node;
mod differing_settings;
mod extreme_requests;
mod feature_levels;
mod fields;
mod health;
mod hot_scripts;
mod jobs;
mod list_cursors;
mod live_messages;
mod long_keys;
mod progress;
mod refusals;
mod restarts;
mod round_trips;
mod scripts;
mod seeded;
mod suspects;
mod text_order;
mod waiting_commands;
mod waiting_reads;
