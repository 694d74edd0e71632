//! Tests that the data of all releases opens, and that the previous release runs beside this one.

mod feature_levels;
mod first_release;
mod interface;
mod recorded_clusters;
mod recorded_releases;
mod rolling_upgrade;
