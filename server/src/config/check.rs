//! Combines the sources of the settings, checks them, and fills in the defaults.

use std::ffi::OsString;
use std::path::Path;

use clap::{ArgMatches, Args as _, Command, FromArgMatches as _};
use quorate_engine::engine::InitialQuorum;
use quorate_engine::timing::{ELECTION_TIMEOUT, ELECTION_TIMEOUT_MAX};
use quorate_protocol::database::DatabaseSet;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::NodeId;
use quorate_protocol::limits::{
    CLIENT_MEMORY_MIN, CONNECTIONS_MAX, NODE_ID_MAX, SHARDS_MAX, STORE_MEMORY, STORE_MEMORY_UNLIMITED,
};
use quorate_protocol::placement::Zone;
use quorate_security::input;

use super::addresses::AddressCheck;
use super::data_place::DataPlace;
use super::effective::{Config, Origin};
use super::error::SettingsError;
use super::flags::NodeFlags;
use super::values::{Eviction, PageAccess, Quorum, Switch, usage_error, without_blank_variables};
use super::{data_place, file, sentinel};
use crate::memory::Budgets;
use crate::security::SecurityFlags;
use crate::storage::founding_record::founding_meta;

/// The highest value of `--client-threads`.
const CLIENT_THREADS_MAX: usize = 256;
/// The highest value of `--max-clients`.
const CLIENT_LIMIT_MAX: usize = 100_000;

/// Reads the settings file, if `given` names one, and checks all settings. `matches` are the flags
/// and variables that `given` was made of.
pub(crate) fn read(given: &NodeFlags, matches: &ArgMatches) -> Result<Config, SettingsError> {
    // `--print-config` starts no node, and scripts use its exit code to check settings.
    let settings_file = given.config.as_deref().filter(|_| given.data_dir.is_none());
    let checked = combine(given, matches).and_then(|flags| check(&flags, settings_file));
    checked.map_err(|error| if given.print_config { SettingsError::Wrong(error.into_text()) } else { error })
}

/// Returns the settings of a node that is started with these flags, by their names. A subcommand
/// thus finds the same directory and cluster as the node, also from variables and defaults.
pub(crate) fn of_node(flags: &[(&str, Option<OsString>)]) -> Result<Config, String> {
    let words = flags
        .iter()
        .filter_map(|(name, value)| Some(OsString::from_iter([format!("--{name}=").into(), value.clone()?])));
    let command = NodeFlags::augment_args(Command::new("quorate-server").no_binary_name(true));
    let matches = without_blank_variables(command).try_get_matches_from(words);
    let matches = matches.map_err(|error| usage_error(&error))?;
    let given = NodeFlags::from_arg_matches(&matches).map_err(|error| usage_error(&error))?;
    read(&given, &matches).map_err(SettingsError::into_text)
}

fn combine(given: &NodeFlags, matches: &ArgMatches) -> Result<NodeFlags, SettingsError> {
    let mut flags = given.config.as_deref().map(file::read).transpose()?.unwrap_or_default();
    flags.update_from_arg_matches(matches).map_err(|error| usage_error(&error))?;
    Ok(flags)
}

fn evictable_databases(flags: &NodeFlags, warnings: &mut Vec<String>) -> DatabaseSet {
    let databases = flags.store_evict_databases.unwrap_or(DatabaseSet::ALL);
    if databases != DatabaseSet::ALL && flags.store_eviction != Some(Eviction::Lru) {
        warnings.push("--store-evict-databases has no effect; add --store-eviction lru".to_owned());
    }
    databases
}

fn check_count(flag: &str, count: usize, max: usize) -> Result<usize, String> {
    if (1..=max).contains(&count) {
        Ok(count)
    } else {
        Err(format!("--{flag} {count} is not between 1 and {max}"))
    }
}

/// `settings_file` is given unless a flag or a variable names the data directory.
fn check(flags: &NodeFlags, settings_file: Option<&Path>) -> Result<Config, SettingsError> {
    let mut warnings = input::unknown_variables();
    let security = security_flags(flags);
    let allowed = security.allowed()?;
    let security = security.check()?;
    let node = check_node_id(flags.node_id.unwrap_or(1))?;
    let DataPlace { dir: data_dir, alternative } = find_data(flags, settings_file, &mut warnings)?;
    let stored = founding_meta(&data_dir).ok().flatten().map(|meta| meta.founders);
    let addresses = AddressCheck { flags, node, stored, warnings: &mut warnings }.run()?;
    let announced = addresses.sentinel_advertise.as_ref().unwrap_or(&addresses.advertise);
    let client_threads =
        check_count("client-threads", flags.client_threads.unwrap_or(1), CLIENT_THREADS_MAX)?;
    let bytes = |size: Option<u64>| size.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
    bytes(flags.max_memory).map(|bytes| check_memory("max-memory", bytes, "a node")).transpose()?;
    let budgets = Budgets::detect(flags.max_memory);
    let client_memory = bytes(flags.client_max_memory).unwrap_or(budgets.client_bytes());
    let lease_reads = flags.lease_reads != Some(Switch::Off);
    let cache_memory = bytes(flags.cache_max_memory).unwrap_or(budgets.cache_bytes());
    Ok(Config {
        node,
        listen: addresses.listen,
        peer_listen: addresses.peer_listen,
        admin_listen: addresses.admin_listen,
        sentinel: sentinel::check(flags.sentinel_master.as_deref(), node, announced)?,
        sentinel_advertise: addresses.sentinel_advertise,
        sentinel_fails_fast: sentinel::fails_fast(
            flags.sentinel_master.as_deref(),
            flags.sentinel_fail_fast,
            &mut warnings,
        ),
        advertise: addresses.advertise,
        zone: check_zone(flags.zone.as_deref().unwrap_or_default())?,
        data_dir,
        data_dir_alternative: alternative,
        peer_advertise: addresses.peer_advertise,
        shards: flags.shards.map(|shards| check_shards(shards, &addresses.origin)).transpose()?,
        origin: addresses.origin,
        security,
        allowed,
        log_format: flags.log_format.unwrap_or_default(),
        max_memory: flags.max_memory,
        budgets,
        cache_memory: if lease_reads { cache_memory } else { 0 },
        client_memory: check_memory("client-max-memory", client_memory, "one client")?,
        max_clients: check_count(
            "max-clients",
            flags.max_clients.unwrap_or(CONNECTIONS_MAX),
            CLIENT_LIMIT_MAX,
        )?,
        client_threads,
        store_memory: flags.store_max_memory.unwrap_or(default_store_memory(flags.store_eviction)),
        store_eviction: flags.store_eviction.unwrap_or_default(),
        store_evict_databases: evictable_databases(flags, &mut warnings),
        initial_quorum: match flags.initial_quorum {
            Some(Quorum::All) | None => InitialQuorum::All,
            Some(Quorum::Majority) => InitialQuorum::Majority,
        },
        lease_reads,
        election_timeout_min_ms: check_election_timeout(flags.min_election_timeout)?,
        has_full_page: flags.page_access == Some(PageAccess::Full),
        runs_scripts: flags.scripts != Some(Switch::Off),
        max_feature_level: flags.max_feature_level.map(check_feature_level).transpose()?,
        log_level: check_log_level(flags.log_level.as_deref().unwrap_or("info"))?,
        logs_keys: flags.log_keys == Some(Switch::On),
        create_cluster: flags.create_cluster,
        print_config: flags.print_config,
        end_with_stdin: flags.end_with_stdin,
        warnings,
    })
}

fn find_data(
    flags: &NodeFlags,
    settings_file: Option<&Path>,
    warnings: &mut Vec<String>,
) -> Result<DataPlace, String> {
    let typed_dir = flags.data_dir.as_deref().unwrap_or("quorate-data".as_ref());
    let place = data_place::find(typed_dir, settings_file, warnings)?;
    if flags.data_dir.is_none() && input::is_blank_variable("QUORATE_DATA_DIR") {
        warnings.push(format!("QUORATE_DATA_DIR is empty, so the data directory is {}", place.dir.display()));
    }
    Ok(place)
}

fn default_store_memory(eviction: Option<Eviction>) -> u64 {
    if eviction == Some(Eviction::Lru) { STORE_MEMORY } else { STORE_MEMORY_UNLIMITED }
}

fn security_flags(flags: &NodeFlags) -> SecurityFlags {
    let list = |text: Option<&str>| input::list(text.unwrap_or_default()).map(str::to_owned).collect();
    SecurityFlags {
        secret_file: flags.secret_file.clone(),
        tls_names: list(flags.tls_names.as_deref()),
        tls_cert: flags.tls_cert.clone(),
        tls_key: flags.tls_key.clone(),
        allow: list(flags.allow.as_deref()),
    }
}

fn check_shards(shards: u16, origin: &Origin) -> Result<u16, String> {
    if !(1..=SHARDS_MAX).contains(&shards) {
        return Err(format!("--shards {shards} is not between 1 and {SHARDS_MAX}"));
    }
    if matches!(origin, Origin::Joined(_)) {
        return Err("--shards is fixed when a cluster is founded; leave it out with --join".into());
    }
    Ok(shards)
}

/// Checks that the setting `name` gives `user` enough memory for the longest request and reply.
fn check_memory(name: &str, bytes: usize, user: &str) -> Result<usize, String> {
    if bytes < CLIENT_MEMORY_MIN {
        let least = CLIENT_MEMORY_MIN >> 20;
        return Err(format!("--{name} {bytes} is less than {user} may need; use {least}m or more"));
    }
    Ok(bytes)
}

/// Checks the value of `--node-id`.
pub(crate) fn check_node_id(id: u64) -> Result<NodeId, String> {
    if !(1..=NODE_ID_MAX).contains(&id) {
        return Err(format!("--node-id {id} is not allowed; nodes are numbered from 1 to {NODE_ID_MAX}"));
    }
    Ok(NodeId(id))
}

/// Checks the value of `--zone`. A blank one means no zone, as in a variable or a file.
fn check_zone(name: &str) -> Result<Option<Zone>, String> {
    let zone =
        Some(input::trim(name)).filter(|name| !name.is_empty()).map(|name| Zone::parse(name.as_bytes()));
    zone.transpose().map_err(|why| format!("--zone: {} is not allowed; {why}", input::quoted(name)))
}

/// Checks the value of `--log-level`.
fn check_log_level(level: &str) -> Result<String, String> {
    let level = input::trim(level).to_lowercase();
    let level = if level == "warning" { "warn".to_owned() } else { level };
    if !["error", "warn", "info", "debug", "trace"].contains(&level.as_str()) {
        return Err(format!(
            "--log-level {} is unknown; use error, warn, info, debug or trace",
            level.escape_debug()
        ));
    }
    Ok(level)
}

fn check_election_timeout(time_ms: Option<u64>) -> Result<u64, String> {
    let (min_ms, max_ms) = (ELECTION_TIMEOUT / 1000, ELECTION_TIMEOUT_MAX / 1000);
    match time_ms.unwrap_or(min_ms) {
        time_ms if (min_ms..=max_ms).contains(&time_ms) => Ok(time_ms),
        time_ms => Err(format!(
            "--min-election-timeout {time_ms}ms is not between {min_ms}ms and {max_ms}ms; write it as in 1s"
        )),
    }
}

/// Checks the value of `--max-feature-level`. A level of a later release is allowed: it limits
/// nothing here, and the same settings then serve both releases.
fn check_feature_level(level: u16) -> Result<FeatureLevel, String> {
    let floor = FeatureLevel::FLOOR;
    if level < floor.0 {
        return Err(format!(
            "--max-feature-level {level} is too low, because this release runs a cluster only from level {floor} on; \
             remove the setting, and upgrade a cluster of a lower level by stopping all its nodes first"
        ));
    }
    Ok(FeatureLevel(level))
}
