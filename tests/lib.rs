//! The simulator, and the support code of the tests. README.md says what lies where.

pub mod sim;
pub mod support;
