//! Records a data directory and a backup with users. Only a node with a secret opens these.

use std::path::Path;

use quorate_harness::releases::start_recorded_with_secret;
use quorate_harness::users::add_user;

use crate::directory::save_backup;

/// `early` is in the snapshot and the backup, and `late` only in the log.
pub(crate) fn record(out: &Path) {
    let mut cluster = start_recorded_with_secret(&out.join("directory"), &[]);
    add_user(&cluster, "early", "+@all ~early:* %R~shared:*");
    add_user(&cluster, "disabled", "+@all ~* off");
    save_backup(&cluster, out);
    add_user(&cluster, "late", "+@all ~late:* %R~shared:*");
    cluster.stop(1);
}
