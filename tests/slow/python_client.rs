//! Runs the tests of the Python client in `client/python`, which need nothing but python3.
//!
//! Tests that need a further package are skipped with a line that says so, or fail if `CI` is set.

use std::io::Write;
use std::path::Path;
use std::process::Command;

use quorate_tests::support::external_programs::is_installed;
use quorate_tests::support::{binary, run};

#[test]
fn the_python_client_passes_its_tests() {
    let probe = "import ssl, sys; sys.exit(sys.version_info < (3, 10))";
    if !is_installed("python3 (3.10 or later)", Command::new("python3").args(["-c", probe])) {
        return;
    }
    let package = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../client/python");
    let mut python = Command::new("python3");
    // This finds the files `tests/test_*.py`. The slow tests have other names.
    python.args(["-B", "-m", "unittest", "discover", "tests", "-t", "."]);
    python.current_dir(package).env("QUORATE_SERVER", binary());
    let output = run(&mut python, "");
    assert_eq!(output.code, Some(0), "{}{}", output.out, output.err);
    assert!(!output.err.contains("Ran 0 tests"), "{}", output.err);
    for line in output.err.lines().filter(|line| line.starts_with("skipped: ")) {
        // The test framework shows the output of `println!` only for failed tests.
        let _ = writeln!(std::io::stdout(), "{line}");
    }
}
