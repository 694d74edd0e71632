//! Tests what happens to the files that a node no longer needs.

use std::io::Read;

use super::*;
use crate::os::platform;
use crate::storage::old_files::OldFiles;

const MUCH: u64 = 1 << 40;
const SNAPSHOT: Name = Name::Snapshot(ShardId(0), 1);

fn create(path: &Path, bytes: u64) -> fs::File {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let file = fs::File::create(path).unwrap();
    file.set_len(bytes).unwrap();
    file
}

fn spares_after(old: &mut OldFiles, directory: &Path, seconds: u64, free_bytes: u64) -> usize {
    old.tidy(seconds * 1_000_000, free_bytes);
    spare_paths(directory).count()
}

#[test]
fn one_spare_segment_stays_until_the_disk_lacks_space() {
    let scratch = scratch("last-spare");
    for number in 1..=6 {
        create(&scratch.0.join(format!("journal/spare-{number}")), 0);
    }
    let mut old = OldFiles::new(&scratch.0);
    let left = [(0, MUCH), (60, MUCH), (3600, MUCH), (3601, 0)]
        .map(|(seconds, free_bytes)| spares_after(&mut old, &scratch.0, seconds, free_bytes));
    assert_eq!(left, [4, 1, 1, 0]);
}

#[test]
fn spare_segments_follow_the_size_of_the_snapshots_and_give_way_to_data() {
    let scratch = scratch("many-spares");
    for number in 1..=20 {
        create(&scratch.0.join(format!("journal/spare-{number}.next")), 0);
    }
    let snapshot = create(&scratch.0.join(SNAPSHOT.path()), 30 * SEGMENT_SIZE);
    let mut old = OldFiles::new(&scratch.0);
    assert_eq!([0, 60].map(|seconds| spares_after(&mut old, &scratch.0, seconds, MUCH)), [20, 20]);
    assert_eq!(old.releasable_bytes(), 19 * SEGMENT_SIZE);
    snapshot.set_len(10 * SEGMENT_SIZE).unwrap();
    assert_eq!(spares_after(&mut old, &scratch.0, 61, MUCH), 11);
    assert_eq!(spares_after(&mut old, &scratch.0, 62, 1000 << 20), 1);
    assert_eq!(old.releasable_bytes(), 0);
}

#[test]
fn a_large_file_is_freed_in_steps_while_the_disk_has_space() {
    let scratch = scratch("removal-steps");
    let path = scratch.0.join(SNAPSHOT.path());
    let has_leases = platform::is_only_user(&create(&path, 8 << 20));
    let mut old = OldFiles::new(&scratch.0);
    old.add(0, SNAPSHOT).unwrap();
    assert!(!path.exists());
    let left_mib =
        [(0, MUCH), (1, MUCH), (1_000_000, MUCH), (1_000_001, 1000 << 20)].map(|(now_us, free_bytes)| {
            old.tidy(now_us, free_bytes);
            old.releasable_bytes() >> 20
        });
    assert_eq!(left_mib, if has_leases { [7, 7, 6, 0] } else { [0; 4] });
}

#[test]
fn a_removed_file_stays_whole_for_a_reader_and_under_another_name() {
    let scratch = scratch("removal-readers");
    let path = scratch.0.join(SNAPSHOT.path());
    let remove = || {
        let mut old = OldFiles::new(&scratch.0);
        old.add(0, SNAPSHOT).unwrap();
        old.tidy(0, MUCH);
        assert!(!path.exists());
    };
    create(&path, 4 << 20);
    let mut reader = fs::File::open(&path).unwrap();
    remove();
    assert_eq!(reader.read_to_end(&mut Vec::new()).unwrap(), 4 << 20);

    create(&path, 4 << 20);
    let checked = ReadOnlyDir::open(&scratch.0).unwrap();
    remove();
    assert_eq!(checked.contents.snapshots[&(ShardId(0), 1)].last(), Some(&0));

    create(&path, 4 << 20);
    let link = scratch.0.join("link");
    fs::hard_link(&path, &link).unwrap();
    remove();
    assert_eq!(fs::metadata(link).unwrap().len(), 4 << 20);
}
