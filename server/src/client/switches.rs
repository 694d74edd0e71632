//! What a connection has asked for with CLIENT CAUSES and CLIENT REMOVALS.

use quorate_protocol::command::{ClientSwitch, ConnectionCommand};
use quorate_protocol::peer::Push;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Switches {
    pub(super) has_causes: bool,
    has_removals: bool,
}

impl Switches {
    pub(super) fn update(&mut self, command: &ConnectionCommand) {
        match *command {
            ConnectionCommand::ClientSwitch(ClientSwitch::Causes, is_on) => self.has_causes = is_on,
            ConnectionCommand::ClientSwitch(ClientSwitch::Removals, is_on) => self.has_removals = is_on,
            ConnectionCommand::Reset => *self = Self::default(),
            _ => {}
        }
    }

    pub(super) fn hides(self, push: &Push) -> bool {
        matches!(push, Push::Removed(_)) && !self.has_removals
    }
}
