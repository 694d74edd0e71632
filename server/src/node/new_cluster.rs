//! Decides whether an empty data directory may begin a new cluster.
//!
//! An empty directory may also be a lost disk or a wrong path. Several founders find that out from
//! each other (`founding_check.rs` in the engine). A single founder has nobody to ask, although
//! other nodes may have joined it. So it needs `--create-cluster`, unless it is for development.
//! Such a node notes beside its directory that others have joined.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_engine::engine::InitialQuorum;

use crate::config::{Config, Origin, holds_data};
use crate::peers::Peers;
use crate::storage::DataDir;

/// Refuses a start that would found a cluster, unless the operator must have meant that.
pub(super) fn check_start(config: &Config) -> Result<(), String> {
    let Origin::Founded(founders) = &config.origin else { return Ok(()) };
    if holds_data(&config.data_dir) {
        return Ok(());
    }
    check_place(config)?;
    let dir = absolute(&config.data_dir);
    let dir = dir.display();
    let may_have_members = !is_for_development(config) || growth_note(&config.data_dir).exists();
    if founders.len() == 1 && config.initial_quorum == InitialQuorum::All && may_have_members {
        return Err(format!(
            "data directory {dir} holds no data; for a new cluster, run this command once with --create-cluster. \
             If this node has run before, correct --data-dir; if its disk is lost, let it --join the other members"
        ));
    }
    Ok(())
}

/// A directory that only this working directory leads to would let another one found a second
/// cluster.
fn check_place(config: &Config) -> Result<(), String> {
    let Some(alternative) = &config.data_dir_alternative else { return Ok(()) };
    Err(format!(
        "neither {} nor {} holds data; name the directory of this node with --data-dir. For a new cluster, run \
         this command in the folder of the settings file",
        absolute(&config.data_dir).display(),
        absolute(alternative).display()
    ))
}

/// Returns true if no node can find this one again, or if it is open and only for this machine.
fn is_for_development(config: &Config) -> bool {
    let peers = config.peer_listen;
    peers.port() == 0 || (config.security.is_none() && peers.ip().to_canonical().is_loopback())
}

fn growth_note(data_dir: &Path) -> PathBuf {
    let dir = absolute(data_dir);
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(".grown");
    dir.with_file_name(name)
}

/// Writes the note when a node that would found a cluster by itself knows another node.
pub(super) fn note_growth(config: &Config, peers: &Arc<Peers>) {
    let is_alone = matches!(&config.origin, Origin::Founded(founders) if founders.len() == 1);
    if !is_alone || !is_for_development(config) {
        return;
    }
    let (note, peers) = (growth_note(&config.data_dir), Arc::clone(peers));
    tokio::spawn(async move {
        loop {
            let changed = peers.address_book.changed();
            if peers.address_book.addresses().len() > 1 {
                break;
            }
            changed.await;
        }
        if let Err(error) = File::create(&note) {
            tracing::warn!(
                "cannot write {}: {error}; if this node loses its data directory, start it only with --join",
                note.display()
            );
        }
    });
}

/// Creates the data directory of a founder, and returns it with what the operator must do next.
pub(super) fn create(config: &Config) -> Result<(DataDir, String), String> {
    let Origin::Founded(founders) = &config.origin else {
        return Err("a node with --join enters an existing cluster; start it without --create-cluster".into());
    };
    let dir = absolute(&config.data_dir);
    let dir = dir.display();
    if holds_data(&config.data_dir) {
        return Err(format!(
            "data directory {dir} holds data, and nothing was changed; start the node without --create-cluster"
        ));
    }
    check_place(config)?;
    let (created, ..) =
        DataDir::open(&config.data_dir, &config.founding(founders)).map_err(|error| error.to_string())?;
    // The error is ignored: usually there is no note.
    _ = fs::remove_file(growth_note(&config.data_dir));
    let node = config.node.0;
    Ok((created, format!("{dir} is node {node} of a new cluster; start it without --create-cluster\n")))
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
