//! Tests what `compose/run` cannot notice, because it uses Docker and its own base images.

const DOCKERFILE: &str = include_str!("../../Dockerfile");
const COMPOSE_FILE: &str = include_str!("../../compose.yaml");
const GATE_WORKFLOW: &str = include_str!("../../.github/workflows/gate.yml");

#[test]
fn the_image_is_compiled_with_the_rust_version_of_the_gate() {
    let version = GATE_WORKFLOW.lines().find_map(|line| line.trim().strip_prefix("RUST_VERSION: "));
    let expected = format!("ARG RUST_IMAGE=docker.io/library/rust:{}-", version.expect("a version"));
    assert!(DOCKERFILE.contains(&expected), "the Dockerfile lacks {expected}");
}

#[test]
fn the_data_directory_is_a_volume() {
    let directory = DOCKERFILE.split_once("QUORATE_DATA_DIR=").and_then(|(_, rest)| rest.split(' ').next());
    assert!(DOCKERFILE.contains(&format!("\nVOLUME {}\n", directory.expect("a directory"))));
}

/// Docker merges equal builds, but podman-compose runs all of them at the same time.
#[test]
fn only_one_service_builds_the_image() {
    let (shared, services) = COMPOSE_FILE.split_once("\nservices:\n").expect("services");
    assert_eq!(shared.matches(" build:").count(), 0);
    assert_eq!(services.matches(" build:").count(), 1);
}
