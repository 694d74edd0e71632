//! Tests how message files are written: over spare files, and without the page cache.

use super::*;

fn name(number: u64) -> Name {
    Name::Messages(ShardId(0), number)
}

fn write(number: u64, bytes: &[u8]) -> Vec<Io> {
    let file = name(number);
    vec![Io::Write { file, offset: 0, bytes: bytes.to_vec().into() }, Io::Sync { file }]
}

fn perform(threads: &StorageThreads, listener: &TestListener, ios: Vec<Io>) {
    let number = listener.0.0.lock().background + 1;
    threads.submit_background(number, ios);
    listener.wait("the plan is done", |events| events.background == number);
}

#[test]
fn a_removed_message_file_is_reused_unless_it_is_in_use() {
    let scratch = scratch("spare-messages");
    let (dir, _, journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    let (listener, mappings) = (TestListener::default(), Arc::clone(&dir.disk.mappings));
    let threads = StorageThreads::start(dir, journal, listener.clone());
    let path = |number| scratch.0.join(name(number).path());
    let replace = |old, new, bytes: &[u8]| {
        perform(&threads, &listener, [vec![Io::Remove { file: name(old) }], write(new, bytes)].concat());
        assert!(old == new || !path(old).exists());
        String::from_utf8(fs::read(path(new)).unwrap()).unwrap()
    };
    assert_eq!(replace(0, 1, b"11111111"), "11111111");
    assert_eq!(replace(1, 2, b"222222"), "22222211");
    assert_eq!(replace(2, 3, b"333"), "333", "the old contents would fill most of the file");

    let mapped = mappings.map(name(3), &fs::File::open(path(3)).unwrap()).unwrap();
    assert_eq!(replace(3, 4, b"444"), "444");
    assert_eq!(mapped, "333");

    let link = scratch.0.join("link");
    fs::hard_link(path(4), &link).unwrap();
    assert_eq!(replace(4, 5, b"555"), "555");
    assert_eq!(fs::read(link).unwrap(), b"444");

    assert_eq!(replace(5, 5, b"66"), "66");
    threads.close();
    assert!(path(5).exists(), "a new file with the name of a spare file is not removed with it");
}

#[test]
fn files_that_bypass_the_page_cache_are_complete_after_their_sync() {
    let scratch = scratch("uncached-messages");
    let (dir, _, journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    let listener = TestListener::default();
    let threads = StorageThreads::start(dir, journal, listener.clone());
    let mut contents = [Vec::new(), Vec::new(), Vec::new()];
    // File 0 gets a write that is too large for the buffer. File 2 begins before file 1 is
    // complete.
    let writes = [(0, 5000), (0, 2 << 20), (0, 7), (1, 9000), (2, 10), (1, 5000), (2, 8182), (2, 300_001)];
    for (number, length) in writes {
        let (file, content) = (name(number as u64), &mut contents[number]);
        let offset = content.len();
        if offset == 0 {
            threads.bypass_cache(file);
        }
        content.extend((0..251).cycle().take(length));
        let bytes = content[offset..].to_vec().into();
        perform(&threads, &listener, vec![Io::Write { file, offset: offset as u64, bytes }]);
    }
    for (number, content) in (0..).zip(contents) {
        perform(&threads, &listener, vec![Io::Sync { file: name(number) }]);
        assert!(fs::read(scratch.0.join(name(number).path())).unwrap() == content, "file {number}");
    }
    threads.close();
}
