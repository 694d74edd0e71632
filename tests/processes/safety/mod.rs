//! Checks for lost writes, old reads and double grants. The gate never reruns a test with `safety`
//! in its path, because one failure in many runs is a fault here.

mod backup_and_restore;
mod cache_coherence;
mod crash;
mod crashes_under_load;
mod disk_failures;
mod founding;
mod key_file_reloads;
mod lock_holder_failures;
mod network_partition;
mod node_replacement;
