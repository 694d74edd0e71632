//! Parses the settings of the inputs `start` and `restart`.

use quorate_engine::engine::Config;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_thread_cluster::Setup;

pub(super) fn number<T: std::str::FromStr>(text: &str) -> T {
    text.parse().unwrap_or_else(|_| panic!("'{text}' is no number"))
}

/// Returns false if this is no setting of the whole cluster.
pub(super) fn set_in_cluster(setup: &mut Setup, setting: &str) -> bool {
    match setting.split_once('=') {
        Some(("nodes", value)) => setup.nodes = number(value),
        Some(("shards", value)) => setup.shards = number(value),
        Some(("cache-max-memory", bytes)) => setup.cache_bytes = number(bytes),
        Some(("seed", value)) => setup.seed = number(value),
        _ => return false,
    }
    true
}

pub(super) fn set_in_node(config: &mut Config, setting: &str) {
    match setting.split_once('=') {
        Some(("level", "newest")) => config.max_level = FeatureLevel::NEWEST,
        Some(("level", value)) => config.max_level = FeatureLevel(number(value)),
        Some(("store-max-memory", bytes)) => config.store_memory = number(bytes),
        Some(("store-eviction", "lru")) => config.store_evicts = true,
        _ => panic!("'{setting}' is no setting"),
    }
}
