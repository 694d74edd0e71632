//! Tests that the data, interfaces and programs of earlier releases still work.

mod feature_levels;
mod first_release;
mod interface;
mod recorded_clusters;
mod recorded_releases;
mod rolling_upgrade;
