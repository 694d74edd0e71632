//! The parts of a simulated cluster. None of them knows `World`, which connects them.

pub mod disk;
